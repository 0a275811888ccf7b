package proxy

import (
	"hash/maphash"
	"time"

	"kvca/proxy/internal/preamble"
	"kvca/router"
	"kvca/state/cbr"
)

// promptService holds what a node has learned from the prompts of all calls. It is safe for concurrent use.
type promptService struct {
	prefixChanges *prefixChanges
	preambles     preamble.Learner
}

// newPromptService registers the service's metrics.
func newPromptService(e *env) *promptService {
	return &promptService{prefixChanges: newPrefixChanges(e.Router, e.Registerer)}
}

// promptReader fills one prompt. Only the reader has the parser, so a request that waits holds none.
type promptReader struct {
	*modelPrompt
	service      *promptService
	client       *client
	body         *requestBody
	blockSize    int
	parser       *bodyParser // nil unless a JSON body was parsed
	conversation uint64      // hash of tenant, model and first message; 0 without messages
}

func (p *modelPrompt) newReader(s *promptService, c *call) promptReader {
	p.call = c
	p.models = *newModelResolver(c)
	return promptReader{modelPrompt: p, service: s, client: &c.client, body: &c.body, blockSize: c.env.Router.BlockSize()}
}

// read fills a zero prompt from the call's body, for the model that can serve the call at this moment, and books the request
// against its tenant's limits. Its errors are for the client. The prompt must be closed also after an error.
func (p *modelPrompt) read(s *promptService, c *call) error {
	r := p.newReader(s, c)
	defer r.releaseParser()
	err := r.identify()
	p.parsedAt = time.Now()
	p.nameInRecord()
	if err != nil {
		return err
	}
	if err := r.checkLimits(); err != nil {
		return err
	}
	if c.dryRun {
		p.prefixChange = s.prefixChanges.explain(&r)
	} else {
		s.prefixChanges.observe(&r)
	}
	return nil
}

// readFallback fills a zero prompt for a call that leaves the model of its previous prompt. The call's permit moves to the
// limits of the new model. Its errors are for the client. The prompt must be closed also after an error.
func (p *modelPrompt) readFallback(s *promptService, previous *modelPrompt, bar barred) error {
	r := p.newReader(s, previous.call)
	defer r.releaseParser()
	p.parsedAt = previous.parsedAt
	p.models.barred = bar
	if err := r.body.restoreModel(); err != nil {
		return err
	}
	if err := r.identify(); err != nil {
		return err
	}
	p.nameInRecord()
	if p.parsed.Model == previous.parsed.Model && p.hasBetterModel(bar) { // the body names no model, so the request would switch for ever
		p.models.noFallback = true
	}
	return r.checkLimits()
}

// identify finds the model, the chain, the session and the side.
func (r *promptReader) identify() error {
	if err := r.acceptOldModelName(); err != nil {
		return err
	}
	if err := r.identifyByEndpoint(); err != nil {
		return err
	}
	if err := r.pinStoredResponse(); err != nil {
		return err
	}
	r.identifySide()
	r.fingerprint = r.hashPrompt()
	return nil
}

func (r *promptReader) identifyByEndpoint() error {
	e := r.client.endpoint
	switch {
	case e.hasResponseID, e.anyBackend:
		r.backends, r.request = r.models.pool.All(), router.Request{Work: router.WorkNone, Unstreamed: true}
		return nil
	case e.socket:
		return r.identifySocket()
	case e.needsModel || len(r.body.data) > 0 && r.client.readsAsJSON(r.body.data):
		return r.identifyBody()
	}
	return r.identifyNonJSON()
}

// setModel makes the model's backends the candidates. work is the prefill work in bytes, which
// counts only at endpoints that compute.
func (r *promptReader) setModel(parsed cbr.Request, work int) {
	r.parsed, r.request = parsed, r.newRequest(&parsed)
	r.backends, _ = r.models.pool.Model(parsed.Model)
	if r.client.endpoint.computes {
		r.request.Bytes = int64(work)
	}
}

// newRequest tells the router what a parsed request asks of an engine. It leaves out the prompt.
func (r *promptReader) newRequest(parsed *cbr.Request) router.Request {
	return router.Request{
		Model: parsed.Model, Phase: parsed.Phase, Work: r.client.work(), Media: parsed.Media,
		Unstreamed:    !r.client.endpoint.streamsFor(parsed),
		PartialPrompt: parsed.PartialPrompt, MaxOutputTokens: parsed.MaxOutputTokens, EndsToolLoop: parsed.EndsToolLoop,
	}
}

// identifyWithoutModel handles a request that names no model. work is as for setModel.
func (r *promptReader) identifyWithoutModel(parsed cbr.Request, work int) error {
	model, err := r.models.onlyModel()
	if err == nil {
		parsed.Model = model
		r.setModel(parsed, work)
	}
	return err
}

var hashSeed = maphash.MakeSeed()

// hashPrompt tells prompts apart, so that one prompt that fails everywhere opens no breaker. Short
// questions differ only behind the last block: there it goes by the last mark, or by the body's end.
func (r *promptReader) hashPrompt() (hash uint64) {
	if n := len(r.request.Chain); n > 0 {
		hash = r.request.Chain[n-1]
	}
	if n := len(r.request.Marks); n > 0 {
		return hash ^ r.request.Marks[n-1].Hash
	}
	return hash ^ maphash.Bytes(hashSeed, r.body.data[max(len(r.body.data)-2*r.blockSize, 0):])
}

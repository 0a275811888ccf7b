package prompt

import (
	"hash/maphash"
	"time"

	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/preamble"
	"kvca/proxy/internal/setup"
	"kvca/router"
	"kvca/state/cbr"
)

// Service holds what a node has learned from the prompts of all calls. It is safe for concurrent use.
type Service struct {
	PrefixChanges *PrefixChanges
	preambles     preamble.Learner
}

// NewService registers the service's metrics.
func NewService(e *setup.Env) *Service {
	return &Service{PrefixChanges: newPrefixChanges(e.Router, e.Registerer)}
}

// reader fills one prompt. Only the reader has the parser, so a request that waits holds none.
type reader struct {
	*Prompt
	client       *intake.Client
	body         *intake.Body
	blockSize    int
	parser       *bodyParser // nil unless a JSON body was parsed
	conversation uint64      // hash of tenant, model and first message; 0 without messages
}

func (p *Prompt) newReader(s *Service, c *intake.Call) reader {
	p.Call = c
	p.service = s
	p.models = *NewModelResolver(c)
	return reader{Prompt: p, client: &c.Client, body: &c.Body, blockSize: c.Env.Router.BlockSize()}
}

// Read fills a zero prompt from the call's body, for the model that can serve the call at this moment, and books the request
// against its tenant's limits. Its errors are for the client. The prompt must be closed also after an error.
func (p *Prompt) Read(s *Service, c *intake.Call) error {
	r := p.newReader(s, c)
	defer r.releaseParser()
	err := r.identify()
	p.ParsedAt = time.Now()
	r.identifyUser()
	p.NameInRecord()
	if err != nil {
		return err
	}
	if err := r.checkLimits(); err != nil {
		return err
	}
	if c.DryRun {
		p.PrefixChange = s.PrefixChanges.explain(&r)
	} else {
		s.PrefixChanges.observe(&r)
	}
	return nil
}

// ReadFallback fills a zero prompt for a call that leaves the model of its previous prompt. The call's permit moves to the
// limits of the new model. Its errors are for the client. The prompt must be closed also after an error.
func (p *Prompt) ReadFallback(s *Service, previous *Prompt, bar Barred) error {
	r := p.newReader(s, previous.Call)
	defer r.releaseParser()
	p.ParsedAt = previous.ParsedAt
	p.models.barred = bar
	if err := r.body.RestoreModel(); err != nil {
		return err
	}
	if err := r.identify(); err != nil {
		return err
	}
	p.NameInRecord()
	if p.Parsed.Model == previous.Parsed.Model && p.HasBetterModel(bar) { // the body names no model, so the request would switch for ever
		p.models.noFallback = true
	}
	return r.checkLimits()
}

// identify finds the model, the chain, the session and the side.
func (r *reader) identify() error {
	if err := r.acceptOldModelName(); err != nil {
		return err
	}
	if err := r.identifyByEndpoint(); err != nil {
		return err
	}
	if err := r.pinStoredResponse(); err != nil {
		return err
	}
	r.identifyOpaqueSession()
	r.identifySide()
	r.fingerprint = r.hashPrompt()
	return nil
}

func (r *reader) identifyByEndpoint() error {
	e := r.client.Endpoint
	switch {
	case e.HasResponseID, e.AnyBackend:
		r.Backends, r.Request = r.models.pool.All(), router.Request{Work: router.WorkNone, Unstreamed: true}
		return nil
	case e.Socket:
		return r.identifySocket()
	case e.NeedsModel || len(r.body.Data) > 0 && r.client.ReadsAsJSON(r.body.Data):
		return r.identifyBody()
	}
	return r.identifyNonJSON()
}

// setModel makes the model's backends the candidates. work is the prefill work in bytes, which
// counts only at endpoints that compute.
func (r *reader) setModel(parsed cbr.Request, work int) {
	r.Parsed, r.Request = parsed, r.newRequest(&parsed)
	r.Backends, _ = r.models.pool.Model(parsed.Model)
	if r.client.Endpoint.Computes {
		r.Request.Bytes = int64(work)
	}
}

// newRequest tells the router what a parsed request asks of an engine. It leaves out the prompt.
func (r *reader) newRequest(parsed *cbr.Request) router.Request {
	return router.Request{
		Model: parsed.Model, Phase: parsed.Phase, Work: r.client.Work(), Media: parsed.Media,
		Unstreamed:    !r.client.Endpoint.StreamsFor(parsed),
		PartialPrompt: parsed.PartialPrompt, MaxOutputTokens: parsed.MaxOutputTokens, EndsToolLoop: parsed.EndsToolLoop,
		Sequences: max(parsed.Choices, parsed.Inputs),
	}
}

var hashSeed = maphash.MakeSeed()

// hashPrompt tells prompts apart, so that one prompt that fails everywhere opens no breaker. Short
// questions differ only behind the last block: there it goes by the last mark, or by the body's end.
func (r *reader) hashPrompt() (hash uint64) {
	if n := len(r.Request.Chain); n > 0 {
		hash = r.Request.Chain[n-1]
	}
	if n := len(r.Request.Marks); n > 0 {
		return hash ^ r.Request.Marks[n-1].Hash
	}
	return hash ^ maphash.Bytes(hashSeed, r.body.Data[max(len(r.body.Data)-2*r.blockSize, 0):])
}

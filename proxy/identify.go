package proxy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"hash/maphash"
	"mime"
	"strings"
	"sync"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/turn"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// routing is what the router needs to know of a request: its model, its chain, and the backends
// that may take it. identify fills it, and fills it again for a fallback model.
type routing struct {
	client    *client
	body      *requestBody
	models    modelResolver
	blockSize int
	turns     *turn.Service
	exclusions

	parser          *bodyParser   // nil once the request is forwarded
	hasher          *chain.Hasher // owns request.Chain; nil unless a JSON body was parsed
	parsed          cbr.Request
	parsedAt        time.Time
	request         router.Request
	backends        []*router.Backend
	conversation    uint64 // hash of tenant, model and first message; 0 without messages
	hasTools        bool
	sideKey         turn.SideKey
	lostTokens      int64  // by a change of its tools or system text since the last turn
	fingerprint     uint64 // see hashPrompt
	rewrittenTarget string // the path and query for backends, "" for the client's
}

// identify is the stage that finds the request's model, chain and candidates.
func (x *admission) identify() error {
	err := runStages(x.routing.acceptOldModelName, x.routing.identify, x.pinStoredResponse)
	x.routing.request.MaySplit = err == nil && x.routing.maySplit()
	x.p.identifySide(&x.routing, x.dryRun)
	x.routing.fingerprint = x.routing.hashPrompt()
	x.routing.parsedAt = time.Now()
	return err
}

func (r *routing) identify() error {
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
func (r *routing) setModel(parsed cbr.Request, work int) {
	r.parsed, r.request = parsed, r.newRequest(&parsed)
	r.backends, _ = r.models.pool.Model(parsed.Model)
	r.ruledOut = nil
	if r.client.endpoint.computes {
		r.request.Bytes = int64(work)
	}
}

// identifyBody parses a JSON body. Endpoints that need no model use the only one there is.
func (r *routing) identifyBody() error {
	e := r.client.endpoint
	if len(r.body.data) == 0 {
		return apierror.BadRequest("invalid_json", "The request has no body: a JSON object was expected.", "")
	}
	if err := r.models.checkModelFields(e, r.body.data); err != nil {
		return err
	}
	r.parser, r.hasher = bodyParsers.Get().(*bodyParser), hashers.Get().(*chain.Hasher)
	r.parser.models = &r.models
	parsed, err := r.parse()
	if lacksModel(err) && e.needsModel {
		parsed, err = r.parseWithDefaultModel(err)
	}
	if parsed.PreviousResponseID != "" && r.models.fallbackFor != "" {
		r.models.noFallback = true // another model does not have the stored response
		parsed, err = r.parse()
	}
	if err != nil {
		if lacksModel(err) && !e.needsModel {
			return r.identifyWithoutModel(parsed, r.jsonWork(&parsed))
		}
		return err
	}
	r.setModel(parsed, r.jsonWork(&parsed))
	if parsed.PrivateKey {
		r.identifyAdapter()
	}
	if q := &r.request; e.cbr == cbr.Other {
		q.SkipsCache = parsed.SkipsCache
	} else if e.computes { // counting tokens puts nothing into a cache
		q.Chain, q.Marks = r.hasher.Hashes(), r.hasher.Marks()
		q.Bytes, q.SkipsCache = parsed.Bytes, parsed.SkipsCache
		r.identifyConversation()
	}
	if parsed.ClientModel != parsed.Model && parsed.ClientModel != "" { // an alias or a fallback
		quoted, _ := json.Marshal(parsed.Model) // a string: can't fail
		return r.body.replaceModel(parsed.ModelSpan, quoted)
	}
	return nil
}

// jsonWork is the prefill work of a JSON body that has no chain, in bytes.
func (r *routing) jsonWork(parsed *cbr.Request) int {
	return cmp.Or(int(parsed.BytesWithMedia), len(r.body.data))
}

// bodyParser is the pooled scratch memory for turning a body into canonical bytes.
type bodyParser struct {
	encoder cbr.Encoder
	outline cbr.Outline // of the parsed body
	// The encoder calls resolve as soon as it has the model's name, since the model decides how
	// the rest is encoded. resolve forwards to models: a new method value would be an allocation.
	models  *modelResolver
	resolve func(string) (string, *cbr.Rules, error)
}

var bodyParsers = sync.Pool{New: func() any {
	n := new(bodyParser)
	n.resolve = func(name string) (string, *cbr.Rules, error) { return n.models.resolveModel(name) }
	return n
}}

var (
	hashCache = sync.OnceValue(chain.NewCache)
	hashers   = sync.Pool{New: func() any { return &chain.Hasher{Cache: hashCache()} }}
)

// parse encodes the body and hashes its blocks.
func (r *routing) parse() (cbr.Request, error) {
	if err := r.body.bookCopies(cbr.ScratchBytes(r.body.data)); err != nil {
		return cbr.Request{}, err
	}
	defer r.body.releaseCopies()
	r.hasher.Reset(r.client.cfg.Key, r.blockSize)
	parsed, err := r.parser.encoder.Encode(r.client.endpoint.cbr, r.body.data, r.parser.resolve, r.hasher)
	r.parser.outline = r.parser.encoder.TakeOutline()
	return parsed, err
}

// releaseParser returns the parser, whose scratch is as large as the body, to its pool. Requests
// that wait for a backend hold none, so few parsers exist and they stay in the processor's cache.
func (r *routing) releaseParser() {
	if r.parser != nil {
		r.parser.models, r.parser.outline = nil, cbr.Outline{}
		bodyParsers.Put(r.parser)
		r.parser = nil
	}
}

// releaseChain returns the parser and the hasher to their pools. The chain is invalid afterwards.
func (r *routing) releaseChain() {
	if r.releaseParser(); r.hasher != nil {
		r.request.Chain, r.request.Marks = nil, nil
		hashers.Put(r.hasher)
		r.hasher = nil
	}
}

// hashPrompt tells prompts apart, so that one prompt that fails everywhere opens no breaker. Short
// questions differ only behind the last block: there it goes by the last mark, or by the body's end.
func (r *routing) hashPrompt() (hash uint64) {
	if n := len(r.request.Chain); n > 0 {
		hash = r.request.Chain[n-1]
	}
	if n := len(r.request.Marks); n > 0 {
		return hash ^ r.request.Marks[n-1].Hash
	}
	return hash ^ maphash.Bytes(hashSeed, r.body.data[max(len(r.body.data)-2*r.blockSize, 0):])
}

// identifyNonJSON handles a request whose body is empty or not JSON.
func (r *routing) identifyNonJSON() error {
	if r.client.isForm() {
		return r.identifyForm(r.client.formBoundary())
	}
	if r.models.caller.hasModelList() && len(r.body.data) > 0 {
		return apierror.Forbidden("model_not_allowed",
			"The request's model can't be read, and this API key is limited to some models. Send JSON, or a form.", "model")
	}
	return r.identifyWithoutModel(r.describeRawBody())
}

// identifyWithoutModel handles a request that names no model. work is as for setModel.
func (r *routing) identifyWithoutModel(parsed cbr.Request, work int) error {
	model, err := r.models.onlyModel()
	if err == nil {
		parsed.Model = model
		r.setModel(parsed, work)
	}
	return err
}

// target is the path and query for backends. It has the endpoint's own spelling, so that no server
// behind the gateway reads another path than the one that was checked.
func (r *routing) target() string {
	switch e, u := r.client.endpoint, r.client.r.URL; {
	case r.rewrittenTarget != "":
		return r.rewrittenTarget
	case e.hasResponseID:
		return u.RequestURI() // of plain names only
	case u.RawQuery == "":
		return e.path
	default:
		return e.path + "?" + u.RawQuery
	}
}

// readsAsJSON reports whether the body is parsed. Engines parse JSON whatever its Content-Type, so
// the gateway parses all but forms. At the paths of --path it parses what claims to be JSON or
// begins like it.
func (c *client) readsAsJSON(body []byte) bool {
	if c.isForm() {
		return false
	}
	return !c.endpoint.custom || c.isJSON() || bytes.HasPrefix(bytes.TrimLeft(body, " \t\r\n"), []byte("{"))
}

// isJSON reports whether the body claims to be JSON, or claims nothing.
func (c *client) isJSON() bool {
	t := c.r.Header.Get("Content-Type")
	if t == "" {
		return true
	}
	kind, _, err := mime.ParseMediaType(t)
	return err == nil && (kind == "application/json" || strings.HasSuffix(kind, "+json"))
}

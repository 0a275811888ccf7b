package prompt

import (
	"cmp"
	"encoding/json"
	"hash/maphash"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/internal/audio"
	"kvca/internal/form"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/ollama"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/preamble"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/websocket"
	"kvca/router/query"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Service holds what a node has learned from the prompts of all calls. It is safe for concurrent
// use.
type Service struct {
	PrefixChanges *PrefixChanges
	preambles     preamble.Learner
	surpluses     *lru.Cache[uint64, int64] // lowerBound.surplus by lowerBound.end
}

// NewService registers the service's metrics.
func NewService(e *setup.Env) *Service {
	surpluses, _ := lru.New[uint64, int64](maxSurpluses) // the size is valid
	return &Service{PrefixChanges: newPrefixChanges(e.Router, e.Registerer), surpluses: surpluses}
}

// reader fills one prompt. Only the reader has the parser, so a request that waits holds none.
type reader struct {
	*Prompt
	client       *intake.Client
	body         *intake.Body
	blockSize    int
	parser       *bodyParser // nil unless a JSON body was parsed
	conversation uint64      // hash of tenant, model and first message; 0 without messages
	scope        uint64      // hash of tenant and model, if there is a conversation
}

func (p *Prompt) newReader(s *Service, c *intake.Call) reader {
	p.Call = c
	p.service = s
	p.models = *NewModelResolver(c)
	return reader{Prompt: p, client: &c.Client, body: &c.Body, blockSize: c.Env.Router.BlockSize()}
}

// Read fills a zero prompt from the call's body, for the model that can serve the call at this
// moment, and counts the request against its tenant's limits. Its errors are for the client. The
// prompt must be closed even after an error.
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
	if err := p.checkLimits(p.mayWaitForLimits()); err != nil {
		return err
	}
	r.recallSurplus()
	if c.DryRun {
		p.PrefixChange = s.PrefixChanges.explain(&r)
	} else {
		s.PrefixChanges.observe(&r)
	}
	return nil
}

// ReadFallback fills a zero prompt for a call that leaves the model of its previous prompt. The
// call's permit moves to the limits of the new model. Its errors are for the client. The prompt
// must be closed even after an error.
func (p *Prompt) ReadFallback(s *Service, previous *Prompt, bar Barred) error {
	r := p.newReader(s, previous.Call)
	defer r.releaseParser()
	p.ParsedAt = previous.ParsedAt
	p.models.barred = bar
	p.models.needs = previous.models.needs // so that all models are judged alike
	if err := r.body.RestoreModel(); err != nil {
		return err
	}
	if err := r.identify(); err != nil {
		return err
	}
	p.NameInRecord()
	// The body specifies no model, so the request would switch forever.
	if p.Parsed.Model == previous.Parsed.Model && p.HasBetterModel(bar) {
		p.models.noFallback = true
	}
	return p.checkLimits(p.mayWaitForLimits())
}

// ReadCommand fills a zero prompt with the model and the backends of a control request, and counts
// the request against its tenant's limits. The error is an *apierror.Error. Such a prompt has no
// chain, and need not be closed.
func (p *Prompt) ReadCommand(c *intake.Call) error {
	r := p.newReader(nil, c)
	err := r.identifyCommand()
	p.NameInRecord()
	if err != nil {
		return err
	}
	return p.checkLimits(false)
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
	if err := r.checkAdapterApplies(); err != nil {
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
		r.Backends, r.Request = r.models.pool.All(), query.Request{Work: query.WorkNone, Unstreamed: true}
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
func (r *reader) newRequest(parsed *cbr.Request) query.Request {
	return query.Request{
		Model: parsed.Model, Phase: parsed.Phase, Work: r.client.Work(), Media: parsed.Media,
		Unstreamed:    !r.client.Endpoint.StreamsFor(parsed),
		PartialPrompt: parsed.PartialPrompt, MaxOutputTokens: parsed.MaxOutputTokens, EndsToolLoop: parsed.EndsToolLoop,
		NarrowsTools: parsed.NarrowsTools, Sequences: max(parsed.Choices, parsed.Inputs),
	}
}

var hashSeed = maphash.MakeSeed()

// hashPrompt identifies a prompt, so that one prompt that fails everywhere opens no circuit
// breaker. Short questions differ only after the last block. There it uses the last mark, or by the
// body's end.
func (r *reader) hashPrompt() (hash uint64) {
	if n := len(r.Request.Chain); n > 0 {
		hash = r.Request.Chain[n-1]
	}
	if n := len(r.Request.Marks); n > 0 {
		return hash ^ r.Request.Marks[n-1].Hash
	}
	return hash ^ maphash.Bytes(hashSeed, r.body.Data[max(len(r.body.Data)-2*r.blockSize, 0):])
}

// identifyNonJSON handles a request whose body is empty or not JSON.
func (r *reader) identifyNonJSON() error {
	if r.client.IsForm() {
		return r.identifyForm(r.client.FormBoundary())
	}
	if r.models.caller.HasModelList() && len(r.body.Data) > 0 {
		return apierror.Forbidden("model_not_allowed",
			"The request's model can't be read, and this API key is limited to some models. Send JSON, or a form.", "model")
	}
	return r.identifyWithoutModel(r.describeRawBody())
}

// formShare is how many bytes of a form count as one byte of a prompt: a minute of speech is a
// megabyte or two, and some 3,000 tokens. A recording of a known duration counts by that instead.
const formShare = 128

// describeForm returns what a form asks for, and its prefill work in bytes.
func (r *reader) describeForm(boundary string) (parsed cbr.Request, work int) {
	body := r.body.Data
	parsed.Media = true
	rest := len(body)
	form.Each(body, boundary, func(name string, start, end int) {
		switch name {
		case "stream":
			parsed.Stream = end-start == len("true") && strings.EqualFold(string(body[start:end]), "true")
		case "image", "image[]", "mask":
			rest -= end - start
			work += cbr.ImageBytes
		case "file":
			rest -= end - start
			work += r.measureRecording(body[start:end])
		}
	})
	return parsed, work + rest/formShare
}

// measureRecording adds a file to Prompt.Audio, and returns its prefill work in bytes.
func (r *reader) measureRecording(file []byte) (work int) {
	length := audio.Duration(file)
	r.Audio += length
	return cmp.Or(int(answer.AudioTokens(length))*bytesPerToken, len(file)/formShare)
}

// describeRawBody is describeForm for a body that is neither a form nor JSON. It may be a single
// media file.
func (r *reader) describeRawBody() (parsed cbr.Request, work int) {
	size := len(r.body.Data)
	family, _, _ := strings.Cut(strings.ToLower(r.client.Request.Header.Get("Content-Type")), "/")
	switch family {
	case "image":
		return cbr.Request{Media: true}, cbr.ImageBytes
	case "audio", "video":
		return cbr.Request{Media: true}, r.measureRecording(r.body.Data)
	}
	return cbr.Request{}, size
}

// identifyForm takes the request's model from the form field "model".
func (r *reader) identifyForm(boundary string) error {
	spans, clear := form.Fields(r.body.Data, boundary, "model")
	parsed, work := r.describeForm(boundary)
	switch {
	case !clear && r.models.caller.HasModelList():
		return apierror.BadRequest("invalid_form", "The form has a part that engines may parse differently: give each one header line Content-Disposition: form-data; name=\"NAME\", and end the form with its boundary.", "")
	case len(spans) == 0:
		return r.identifyWithoutModel(parsed, work)
	case len(spans) > 1:
		return apierror.BadRequest("invalid_form", "The form has more than one field \"model\": send one.", "model")
	}
	name := string(r.body.Data[spans[0][0]:spans[0][1]])
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	parsed.Model, parsed.ClientModel, parsed.ModelSpan = model, name, spans[0]
	r.setModel(parsed, work)
	if name != r.NameAtBackend() {
		return r.body.ReplaceModel(parsed.ModelSpan, []byte(r.NameAtBackend()))
	}
	return nil
}

// identifyBody parses a JSON body. Endpoints that need no model use the only one there is.
func (r *reader) identifyBody() error {
	e := r.client.Endpoint
	if len(r.body.Data) == 0 {
		return apierror.BadRequest("invalid_json", "The request has no body: a JSON object was expected.", "")
	}
	if err := r.models.checkModelFields(e, r.body.Text); err != nil {
		return err
	}
	r.parser, r.Hasher = bodyParsers.Get().(*bodyParser), hashers.Get().(*chain.Hasher)
	r.parser.models = &r.models
	parsed, err := r.parse()
	if lacksModel(err) && e.NeedsModel {
		parsed, err = r.parseWithDefaultModel(err)
	}
	if err == nil && r.readNeeds(&parsed) {
		parsed, err = r.parse()
	}
	if err != nil {
		if lacksModel(err) && !e.NeedsModel {
			return r.identifyWithoutModel(parsed, r.jsonWork(&parsed))
		}
		return err
	}
	r.setModel(parsed, r.jsonWork(&parsed))
	// The body has SGLang's extra_key or lora_path, and the latter names an adapter.
	if parsed.PrivateKey {
		r.identifyAdapter()
	}
	if q := &r.Request; e.CBR == cbr.Other {
		q.SkipsCache = parsed.SkipsCache
	} else if e.Computes { // counting tokens puts nothing into a cache
		q.Chain, q.Marks = r.Hasher.Hashes(), r.Hasher.Marks()
		q.Bytes, q.SkipsCache = parsed.Bytes, parsed.SkipsCache
		if parsed.AddsSystemText {
			q.SystemTextEnd = headBytes(&r.parser.outline)
		}
		if parsed.StoredHistory {
			q.AddedBytes = max(parsed.Bytes-headBytes(&r.parser.outline), 1)
		}
		r.identifyConversation()
	}
	// The client has asked for an alias, or the model is a fallback.
	if parsed.ClientModel != r.NameAtBackend() && parsed.ClientModel != "" {
		quoted, _ := json.Marshal(r.NameAtBackend()) // a string: can't fail
		return r.body.ReplaceModel(parsed.ModelSpan, quoted)
	}
	return nil
}

// readNeeds tells the resolver what the body needs of a model, and reports whether that changes the
// choice of a fallback. The parser has had to choose before it read the prompt.
func (r *reader) readNeeds(parsed *cbr.Request) (choosesAgain bool) {
	m := &r.models
	if !m.needs.isRead {
		m.needs = needs{isRead: true, length: r.measure(parsed), hasTokenIDs: parsed.HasTokenIDs, narrowsTools: parsed.NarrowsTools}
		if m.needs.length.bytes > 0 || m.needs.length.mostTokens > 0 {
			m.needs.least = &r.least
		}
		if r.client.Endpoint.Style == apierror.Ollama { // its other APIs ignore the option
			m.needs.numCtx = parsed.NumCtx
		}
	}
	if m.fallbackFor == "" {
		return false
	}
	// Another model does not have the stored response.
	m.noFallback = parsed.PreviousResponseID != ""
	return m.chooseFallback(m.fallbackFor) != parsed.Model
}

// headBytes is the length of everything before a prompt's messages, in bytes of CBR, and at least
// 1.
func headBytes(o *cbr.Outline) (bytes int64) {
	for _, part := range o.Head {
		bytes += int64(len(part.Encoded))
	}
	return max(bytes, 1)
}

// jsonWork is the prefill work of a JSON body that has no chain, in bytes.
func (r *reader) jsonWork(parsed *cbr.Request) int {
	return cmp.Or(int(parsed.BytesWithMedia), len(r.body.Data))
}

// bodyParser is the pooled scratch memory for turning a body into canonical bytes.
type bodyParser struct {
	encoder cbr.Encoder
	outline cbr.Outline // of the parsed body
	// The encoder calls resolve as soon as it has the model's name, since the model decides how
	// the rest is encoded. resolve forwards to models: a new method value would be an allocation.
	models  *ModelResolver
	resolve func(string) (string, *cbr.Rules, error)
}

var bodyParsers = sync.Pool{New: func() any {
	n := new(bodyParser)
	n.resolve = func(name string) (string, *cbr.Rules, error) { return n.models.resolveModel(name) }
	n.encoder.CacheName = func(model string) string { return n.models.pool.MainName(model) }
	return n
}}

var (
	hashCache = sync.OnceValue(chain.NewCache)
	hashers   = sync.Pool{New: func() any { return &chain.Hasher{Cache: hashCache()} }}
)

// parse encodes the body and hashes its blocks.
func (r *reader) parse() (cbr.Request, error) {
	if err := r.body.BookCopies(cbr.ScratchBytes(r.body.Data)); err != nil {
		return cbr.Request{}, err
	}
	defer r.body.ReleaseCopies()
	r.Hasher.Reset(r.Call.ChainKey(), r.blockSize)
	parsed, err := r.parser.encoder.Encode(r.client.Endpoint.CBR, r.body.Data, r.parser.resolve, r.Hasher)
	r.parser.outline = r.parser.encoder.TakeOutline()
	r.body.Long = r.parser.encoder.LongValues()
	return parsed, err
}

// releaseParser returns the parser, whose scratch is as large as the body, to its pool. Requests
// that wait for a backend hold none, so few parsers exist and they stay in the processor's cache.
func (r *reader) releaseParser() {
	if r.parser != nil {
		r.parser.models, r.parser.outline = nil, cbr.Outline{}
		bodyParsers.Put(r.parser)
		r.parser = nil
	}
}

// lacksModel reports whether an error of parse says that the body specifies no model.
func lacksModel(err error) bool {
	fault, ok := err.(*cbr.Error)
	return ok && fault.Code == cbr.CodeMissingModel
}

// parseWithDefaultModel writes the fleet's default model into a body without a model, and parses it
// again. It returns missing if the fleet has no default, or if the body has a model that is neither
// null nor empty.
func (r *reader) parseWithDefaultModel(missing error) (cbr.Request, error) {
	model := r.models.pool.DefaultModel()
	if model == "" {
		return cbr.Request{}, missing
	}
	given, _ := r.body.Find("model") // the parser has accepted the syntax
	if slices.ContainsFunc(given, func(value []byte) bool { return string(value) != "null" && string(value) != `""` }) {
		return cbr.Request{}, missing
	}
	if err := r.body.SetMember(bodyfilter.Member{Name: "model", Value: model}); err != nil {
		return cbr.Request{}, err
	}
	return r.parse()
}

// acceptOldModelName lets /api/show specify its model in "name".
func (r *reader) acceptOldModelName() error {
	if r.client.Endpoint.Path == "/api/show" {
		if err := r.body.BookCopies(len(r.body.Data)); err != nil {
			return err
		}
		defer r.body.ReleaseCopies()
		if moved := ollama.MoveNameToModel(r.body.Data); moved != nil {
			return r.body.Replace(bodyfilter.Text{Data: moved})
		}
	}
	return nil
}

// identifyWithoutModel handles a request whose body specifies no model. Its query may, as in GET
// /props?model=NAME. work is as for setModel.
func (r *reader) identifyWithoutModel(parsed cbr.Request, work int) error {
	if r.client.Request.URL.Query().Get("model") == "" {
		return r.useOnlyModel(parsed, work)
	}
	name, err := r.modelInQuery()
	if err == nil {
		err = r.useQueryModel(name, parsed, work)
	}
	// With one model, the parameter may mean something else to its engines.
	if err != nil && !r.models.caller.HasModelList() && r.useOnlyModel(parsed, work) == nil {
		return nil
	}
	return err
}

// useOnlyModel handles a request that specifies no model. work is as for setModel.
func (r *reader) useOnlyModel(parsed cbr.Request, work int) error {
	model, err := r.models.onlyModel()
	if err == nil {
		parsed.Model = model
		r.setModel(parsed, work)
	}
	return err
}

// modelInQuery returns the parameter "model", or "". It rejects a query that engines may read
// otherwise.
func (r *reader) modelInQuery() (string, error) {
	query, err := url.ParseQuery(r.client.Request.URL.RawQuery)
	if err != nil {
		return "", apierror.BadRequest("invalid_query", "The query string is ambiguous or malformed: "+err.Error()+".", "")
	}
	names := query["model"]
	if len(names) > 1 {
		return "", apierror.BadRequest("ambiguous_model", "The URL specifies its model more than once: send one \"model\".", "model")
	}
	return query.Get("model"), nil
}

// useQueryModel resolves the query's model. Engines get the real name of an alias or a fallback.
func (r *reader) useQueryModel(name string, parsed cbr.Request, work int) error {
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	parsed.Model = model
	parsed.ClientModel = name
	r.setModel(parsed, work)
	if name != r.NameAtBackend() {
		r.rewrittenTarget = r.client.Request.URL.EscapedPath() + "?" + websocket.WithModel(r.client.Request.URL.RawQuery, r.NameAtBackend())
	}
	return nil
}

// identifySocket finds a WebSocket's model in its query. The gateway does not read its messages.
func (r *reader) identifySocket() error {
	// Only the first prompt is checked: the Upgrade header is removed before a fallback reads the
	// request again.
	if r.ParsedAt.IsZero() && !websocket.IsRequested(r.client.Request) {
		if r.client.Request.ProtoMajor == 1 { // in later versions the header is an error
			r.client.Header["Upgrade"], r.client.Header["Connection"] = []string{"websocket"}, []string{"Upgrade"}
		}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "upgrade_required", Message: "The path " + r.client.Endpoint.Path + " is for WebSockets: connect by HTTP/1.1 with Upgrade: websocket."}
	}
	name, err := r.modelInQuery()
	if err != nil {
		return err
	}
	if name == "" {
		return r.useOnlyModel(cbr.Request{}, 0)
	}
	return r.useQueryModel(name, cbr.Request{}, 0)
}

// KeyStillValid reports whether the key of an open WebSocket is still valid for its model.
func (p *Prompt) KeyStillValid() bool {
	t, err := p.Call.FindTenantAgain()
	return err == nil && t.Name == p.Call.Caller.Name() && p.Call.Env.Allows(t, p.NameAtBackend())
}

// identifyCommand finds the model in the query or the body. A command without one is for all
// engines, unless that could harm another model or the tenant may use only some.
func (r *reader) identifyCommand() error {
	m, e := &r.models, r.client.Endpoint
	if err := m.checkModelFields(e, r.body.Text); err != nil {
		return err
	}
	name := r.client.Request.URL.Query().Get("model")
	if inBody, _ := r.body.Find("model"); len(inBody) > 0 { // engines judge a malformed body
		_ = json.Unmarshal(inBody[len(inBody)-1], &name)
	}
	if name == "" && !m.caller.HasModelList() && (!e.Command.NeedsModel || len(m.pool.BaseModels()) <= 1 || r.Call.Env.EngineState.IsOneModel(m.pool)) {
		r.Backends = m.pool.All()
		return nil
	}
	m.noFallback = true
	model, _, err := m.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model}, 0)
	return m.checkAdapterCommand(e.Command, model, r.body.Data)
}

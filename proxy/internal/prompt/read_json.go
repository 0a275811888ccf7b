package prompt

import (
	"cmp"
	"encoding/json"
	"slices"
	"sync"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/ollama"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// identifyBody parses a JSON body. Endpoints that need no model use the only one there is.
func (r *reader) identifyBody() error {
	e := r.client.Endpoint
	if len(r.body.Data) == 0 {
		return apierror.BadRequest("invalid_json", "The request has no body: a JSON object was expected.", "")
	}
	if err := r.models.checkModelFields(e, r.body.Data); err != nil {
		return err
	}
	r.parser, r.Hasher = bodyParsers.Get().(*bodyParser), hashers.Get().(*chain.Hasher)
	r.parser.models = &r.models
	parsed, err := r.parse()
	if lacksModel(err) && e.NeedsModel {
		parsed, err = r.parseWithDefaultModel(err)
	}
	if parsed.PreviousResponseID != "" && r.models.fallbackFor != "" {
		r.models.noFallback = true // another model does not have the stored response
		parsed, err = r.parse()
	}
	if err != nil {
		if lacksModel(err) && !e.NeedsModel {
			return r.identifyWithoutModel(parsed, r.jsonWork(&parsed))
		}
		return err
	}
	r.setModel(parsed, r.jsonWork(&parsed))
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
		r.identifyConversation()
	}
	if parsed.ClientModel != parsed.Model && parsed.ClientModel != "" { // an alias or a fallback
		quoted, _ := json.Marshal(parsed.Model) // a string: can't fail
		return r.body.ReplaceModel(parsed.ModelSpan, quoted)
	}
	return nil
}

// headBytes is the length of all that stands before a prompt's messages, in bytes of CBR, and at least 1.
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
	r.Hasher.Reset(r.client.Config.Key, r.blockSize)
	parsed, err := r.parser.encoder.Encode(r.client.Endpoint.CBR, r.body.Data, r.parser.resolve, r.Hasher)
	r.parser.outline = r.parser.encoder.TakeOutline()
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

// lacksModel reports whether an error of parse says that the body names no model.
func lacksModel(err error) bool {
	fault, ok := err.(*cbr.Error)
	return ok && fault.Code == cbr.CodeMissingModel
}

// parseWithDefaultModel writes the fleet's default model into a body without a model, and parses it again.
// It returns missing if the fleet has no default, or if the body has a model that is neither null nor empty.
func (r *reader) parseWithDefaultModel(missing error) (cbr.Request, error) {
	model := r.models.pool.DefaultModel()
	if model == "" {
		return cbr.Request{}, missing
	}
	given, _ := bodyfilter.Find(r.body.Data, "model") // the parser has accepted the syntax
	if slices.ContainsFunc(given, func(value []byte) bool { return string(value) != "null" && string(value) != `""` }) {
		return cbr.Request{}, missing
	}
	if err := r.addModel(model); err != nil {
		return cbr.Request{}, err
	}
	return r.parse()
}

func (r *reader) addModel(model string) error {
	if err := r.body.BookCopies(len(r.body.Data)); err != nil {
		return err
	}
	defer r.body.ReleaseCopies()
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "model", Value: model}}}
	body, _, err := rules.Apply(r.body.Data)
	if err != nil {
		return apierror.FromFilter(err)
	}
	return r.body.Replace(body)
}

// acceptOldModelName lets /api/show name its model in "name".
func (r *reader) acceptOldModelName() error {
	if r.client.Endpoint.Path == "/api/show" {
		if err := r.body.BookCopies(len(r.body.Data)); err != nil {
			return err
		}
		defer r.body.ReleaseCopies()
		if moved := ollama.MoveNameToModel(r.body.Data); moved != nil {
			return r.body.Replace(moved)
		}
	}
	return nil
}

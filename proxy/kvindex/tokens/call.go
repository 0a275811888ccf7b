package tokens

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend/bodyfilter"
	"kvca/state/cbr"
)

// call is one tokenization request to one engine.
type call struct {
	engine   Engine
	endpoint cbr.Endpoint
	body     bodyfilter.Text // the client's request
	limit    int             // token ids
	media    int             // length of a body that has media, else 0
}

// unreachableError says that an engine could not be reached, or has disconnected. Another engine
// may succeed.
type unreachableError struct{ err error }

func (e *unreachableError) Error() string { return e.err.Error() }
func (e *unreachableError) Unwrap() error { return e.err }

// statusError is a response with an error status.
type statusError struct {
	target string
	status int
	text   string
}

func (e *statusError) Error() string {
	return fmt.Sprintf("%s: status %d: %s", e.target, e.status, e.text)
}

// errNoTokens is a well-formed response without tokens: the engine uses that path for something
// else.
var errNoTokens = errors.New("the response has no tokens")

// isUnsupported reports whether an error means that the engine lacks the method. If the method has
// worked before, some errors are blamed on the request instead.
func isUnsupported(err error, worked bool) bool {
	var s *statusError
	if !errors.As(err, &s) {
		return errors.Is(err, errNoTokens) && !worked
	}
	switch s.status {
	case http.StatusNotFound, http.StatusForbidden, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return true
	case http.StatusUnprocessableEntity, http.StatusUnsupportedMediaType:
		return !worked
	}
	return false
}

// tryNextEngine reports whether another engine should be asked.
func tryNextEngine(err error) bool {
	var u *unreachableError
	var s *statusError
	return errors.As(err, &u) || errors.As(err, &s) && s.status >= 500 && s.status != http.StatusNotImplemented
}

// asJSON is shared and must not be changed.
var asJSON = http.Header{"Content-Type": {"application/json"}, "Accept": {"application/json"}}

// fetchTokens is post for a response that must have tokens.
func (c *call) fetchTokens(ctx context.Context, target string, body []byte, read func(*answerReader) (tokenResult, error)) (f tokenResult, err error) {
	err = c.post(ctx, target, body, func(a *answerReader) (err error) {
		f, err = read(a)
		return err
	})
	return needTokens(f, err)
}

// post sends the request and reads the response.
func (c *call) post(ctx context.Context, target string, body []byte, read func(*answerReader) error) error {
	resp, err := c.engine.Do(ctx, http.MethodPost, target, asJSON, body)
	if err != nil {
		return &unreachableError{fmt.Errorf("ask %s: %w", c.engine.ID(), err)}
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return &statusError{target: c.engine.ID() + target, status: resp.StatusCode, text: excerpt(resp.Body)}
	}
	watched := &errorRecorder{r: resp.Body}
	most := answerBytes(c.limit, c.media)
	bounded := &io.LimitedReader{R: watched, N: most}
	err = read(newAnswerReader(bounded, c.limit))
	switch {
	case err != nil && watched.err != nil:
		return &unreachableError{fmt.Errorf("ask %s: %w", c.engine.ID(), watched.err)}
	case err != nil && bounded.N <= 0:
		return fmt.Errorf("%s%s: the response exceeds %d bytes, more than the tokens of this prompt can take", c.engine.ID(), target, most)
	case err != nil:
		return fmt.Errorf("%s%s: %w", c.engine.ID(), target, err)
	}
	// Drain the trailing newline, so that the connection can be reused.
	_, _ = io.CopyN(io.Discard, resp.Body, 1<<10)
	return nil
}

// errorRecorder keeps a read error, to tell a truncated response from a malformed one.
type errorRecorder struct {
	r   io.Reader
	err error
}

func (w *errorRecorder) Read(b []byte) (int, error) {
	n, err := w.r.Read(b)
	if err != nil && err != io.EOF { // as io.Reader has it, unwrapped
		w.err = err
	}
	return n, err
}

// excerpt is the beginning of an error's text, for messages.
func excerpt(r io.Reader) string {
	text, _ := io.ReadAll(io.LimitReader(r, 256))
	return strings.ToValidUTF8(strings.TrimSpace(string(text)), "?")
}

// needTokens is the last step of every dialect.
func needTokens(f tokenResult, err error) (tokenResult, error) {
	if err == nil && len(f.tokens) == 0 {
		err = errNoTokens
	}
	return f, err
}

// dialect asks an engine for the tokens of a call's request.
type dialect func(ctx context.Context, c *call) (tokenResult, error)

// dialects are the methods that ask engines.
var dialects = [allMethods]dialect{
	methodRender:   askRender,
	methodTokenize: askTokenize,
	methodLlamaCPP: askLlamaCPP,
	methodTGI:      askTGI,

	methodRenderMessages:  askRender,
	methodRenderResponses: askRender,
}

// askRender asks vLLM's renderer, which takes the request itself and does what the engine does:
// exact by construction. A completions request may have several prompts and then gets a list.
func askRender(ctx context.Context, c *call) (tokenResult, error) {
	body := c.body.Data
	if end := bytes.LastIndexByte(body, '}'); c.media > 0 && end > 0 {
		// The response then has no tensors. Older engines ignore the field.
		body = slices.Concat(body[:end], []byte(`,"mm_payload":"none"}`))
	}
	read := (*answerReader).readRendered
	if c.endpoint == cbr.Completions {
		read = (*answerReader).readFirstRendered
	}
	return c.fetchTokens(ctx, c.endpoint.String()+"/render", body, read)
}

// askTokenize asks /tokenize as vLLM and SGLang have it, with a body of its own.
func askTokenize(ctx context.Context, c *call) (tokenResult, error) {
	body, err := tokenizeBody(c.endpoint, c.body)
	if err != nil {
		return tokenResult{}, err
	}
	return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).readTokenList)
}

// askLlamaCPP asks llama.cpp's server: the text of a chat first, by the request
// itself, and then its tokens, with special tokens as the server itself has them.
func askLlamaCPP(ctx context.Context, c *call) (tokenResult, error) {
	text, err := c.llamaText(ctx)
	if err != nil {
		return tokenResult{}, err
	}
	yes := []byte("true")
	body := encodeObject([]member{{"content", text}, {"add_special", yes}, {"parse_special", yes}})
	return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).readTokenList)
}

// llamaText is the prompt's text as a JSON string.
func (c *call) llamaText(ctx context.Context) (text []byte, err error) {
	if c.endpoint == cbr.Completions {
		_, text, _, err = promptOf(c.body)
		return text, err
	}
	err = c.post(ctx, "/apply-template", c.body.Data, func(a *answerReader) error {
		return a.member("prompt", func() error {
			raw, err := a.d.ReadValue()
			text = bytes.Clone(raw)
			return err
		})
	})
	if err == nil && kindOf(text) != '"' {
		err = errNoTokens
	}
	return text, err
}

// askTGI asks text-generation-inference. Its tokenizers return a list of objects, one per token.
func askTGI(ctx context.Context, c *call) (tokenResult, error) {
	if c.endpoint == cbr.Completions {
		_, prompt, special, err := promptOf(c.body)
		if err != nil {
			return tokenResult{}, err
		}
		body := encodeObject([]member{{"inputs", prompt}, {"add_special_tokens", special}})
		return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).idObjects)
	}
	return c.fetchTokens(ctx, "/chat_tokenize", c.body.Data, func(a *answerReader) (f tokenResult, err error) {
		err = a.member("tokenize_response", func() (err error) {
			f, err = a.idObjects()
			return err
		})
		return f, err
	})
}

// idObjects reads [{"id":1,...},...].
func (a *answerReader) idObjects() (tokenResult, error) {
	var ids []uint32
	err := a.elements(func(i int) error {
		if i >= a.limit {
			return fmt.Errorf("more than %d token ids for this prompt", a.limit)
		}
		id := -1
		err := a.member("id", func() (err error) {
			id, err = a.readInt()
			return err
		})
		if err == nil && id < 0 {
			err = errIDs
		}
		ids = append(ids, uint32(id))
		return err
	})
	return tokenResult{tokens: ids}, err
}

var errNoPrompt = errors.New("the request has no prompt to tokenize")

// tokenizeFields are the fields that are copied into a /tokenize request. Engines ignore those they
// don't know: tool_choice, response_format and the reasoning fields are for SGLang's templates, the
// media arguments for vLLM.
var tokenizeFields = map[string]bool{
	"model": true, "messages": true, "tools": true, "tool_choice": true, "reasoning_effort": true,
	"reasoning": true, "thinking": true, "task": true, "response_format": true,
	"add_generation_prompt": true, "continue_final_message": true, "add_special_tokens": true,
	"chat_template": true, "mm_processor_kwargs": true, "media_io_kwargs": true,
}

// splicer puts a body together from pieces of another. Values are copied as the
// client spelled them, since templates print tools and arguments in that order.
type splicer struct {
	positions map[string]int // into pieces
	pieces    []member
}

// member is a field of a JSON object, with its value as it is spelled.
type member struct {
	name  string
	value []byte
}

func (s *splicer) get(name string) []byte {
	if at, ok := s.positions[name]; ok {
		return s.pieces[at].value
	}
	return nil
}

// set keeps a field at the position of its first value and with its last one, as Python's
// dictionaries do.
func (s *splicer) set(name string, value []byte) {
	if at, ok := s.positions[name]; ok {
		s.pieces[at].value = value
		return
	}
	if s.positions == nil {
		s.positions = make(map[string]int, 8)
	}
	s.positions[name] = len(s.pieces)
	s.pieces = append(s.pieces, member{name, value})
}

// setAll sets the fields of an object, which may be null.
func (s *splicer) setAll(object []byte) error {
	if !isNull(object) && kindOf(object) != '{' {
		return errors.New("want an object")
	}
	return bodyfilter.Text{Data: object}.EachMember(func(name string, value []byte) { s.set(quote(name), value) })
}

// encodeObject serializes the fields that are not null. Their names must need no escaping.
func encodeObject(members []member) []byte {
	parts, comma := [][]byte{{'{'}}, ""
	for _, m := range members {
		if !isNull(m.value) {
			parts, comma = append(parts, []byte(comma+`"`+m.name+`":`), m.value), ","
		}
	}
	return slices.Concat(append(parts, []byte{'}'})...)
}

// tokenizeBody is the body that /tokenize of vLLM and of SGLang takes.
func tokenizeBody(endpoint cbr.Endpoint, body bodyfilter.Text) ([]byte, error) {
	if endpoint == cbr.Completions {
		model, prompt, special, err := promptOf(body)
		return encodeObject([]member{{"model", model}, {"prompt", prompt}, {"add_special_tokens", special}}), err
	}
	var s splicer
	var kwargs, effort, documents []byte
	err := body.EachMember(func(name string, value []byte) {
		switch {
		case name == "chat_template_kwargs":
			kwargs = value
		case name == "documents":
			documents = value
		case tokenizeFields[name]:
			s.set(name, value)
		}
	})
	if err != nil {
		return nil, err
	}
	if isNull(s.get("messages")) {
		return nil, errNoPrompt
	}
	effort = s.get("reasoning_effort")
	if kwargs, err = templateArguments(kwargs, effort, documents); err != nil {
		return nil, err
	}
	if kwargs != nil {
		s.set("chat_template_kwargs", kwargs)
	}
	if isNull(s.get("add_special_tokens")) { // SGLang's default is true here
		s.set("add_special_tokens", []byte("false"))
	}
	return encodeObject(s.pieces), nil
}

// templateArguments adds the template arguments that a chat endpoint sets and /tokenize does not:
// documents and reasoning_effort, which override the client's, and the enable_thinking that the
// effort implies.
func templateArguments(kwargs, effort, documents []byte) ([]byte, error) {
	effortSet := !isNull(effort) && string(effort) != `"auto"`
	if !effortSet && isNull(documents) {
		return kwargs, nil
	}
	var s splicer
	if err := s.setAll(kwargs); err != nil {
		return nil, fmt.Errorf("chat_template_kwargs: %w", err)
	}
	if !isNull(documents) {
		s.set("documents", documents)
	}
	if effortSet {
		s.set("reasoning_effort", effort)
		if isNull(s.get("enable_thinking")) {
			s.set("enable_thinking", strconv.AppendBool(nil, string(effort) != `"none"`))
		}
	}
	return encodeObject(s.pieces), nil
}

// promptOf is what a completion's tokens depend on, as it is spelled.
func promptOf(body bodyfilter.Text) (model, prompt, special []byte, err error) {
	err = body.EachMember(func(name string, value []byte) {
		switch name {
		case "model":
			model = value
		case "prompt":
			prompt = value
		case "add_special_tokens":
			special = value
		}
	})
	if err == nil && kindOf(prompt) == '[' {
		prompt = first(prompt)
	}
	if err == nil && kindOf(prompt) != '"' {
		err = errNoPrompt
	}
	return model, prompt, special, err
}

package recording

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/tap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// requestLog reads JSON lines of request bodies with times, as LiteLLM and others log them. parse
// is called for each line, and reports whether that is a request to keep. finish then gets one
// model's entries in the order of time, and assigns their unit IDs.
//
// A skipError leaves one line out, and its noLoad says that the line is no work for engines. An
// object holds the fields of a JSON object. fieldNames has the names under which logs have each
// column.
type requestLog struct {
	options Options
	clock   clock
	bodies  bodyHasher
	groups  modelGroups
}

// detailsNames are the names of the usage field that holds the cached token count.
var detailsNames = []string{"prompt_tokens_details", "input_tokens_details"}

func newRequestLog(o Options) *requestLog {
	return &requestLog{options: o, clock: clock{given: o.TimeUnit}}
}

func (f *requestLog) parse(line []byte, e *entry) (keep bool, err error) {
	var members object
	if err := json.Unmarshal(line, &members); err != nil {
		return false, skipError{reason: "no JSON object", cause: err, noLoad: !jsonStart.Match(line)}
	}
	keep, err = f.readRequest(members, e)
	return keep, damaged(err)
}

// readRequest is parse for the fields of a line, or of a table's row.
func (f *requestLog) readRequest(members object, e *entry) (keep bool, err error) {
	if !generates(members) {
		return false, skipError{reason: "no engine was asked for a completion", noLoad: true}
	}
	if err := f.readUsage(members, e); err != nil {
		return false, err
	}
	if members.text("status") == "failure" {
		e.Unanswered = tap.Failed
		e.Output = 0
	}
	body, endpoint := bodyOf(members)
	if body == nil && e.Input == 0 {
		return false, skipError{reason: whyNoPrompt(members, e)}
	}
	if err := f.readTimes(members, e); err != nil {
		return false, err
	}
	e.Model = cmp.Or(members.text("model_group"), members.text("model"), body.text("model"))
	if served := members.text("model"); served != "" && served != e.Model {
		f.groups.add(e.Model, served)
		if served == f.options.Model {
			e.Model = served
		}
	}
	e.group = members.text(fieldNames[sessionColumn]...)
	e.setLoggedID(members.text("request_id", "id", "litellm_call_id"))
	if body == nil {
		return true, nil
	}
	if e.prompt, err = f.bodies.hash(body, endpoint, e.Model); err != nil {
		return false, skipError{reason: "a body that the gateway would reject", noLoad: true}
	}
	if e.Input > 0 && isCut(body) || e.prompt.Bytes < int64(e.Input) { // no token is shorter than a byte
		e.prompt = nil
	}
	return true, nil
}

// isCut reports whether the body contains the marker that LiteLLM leaves in a truncated text.
func isCut(body object) bool {
	return slices.ContainsFunc(promptMembers, func(name string) bool { return bytes.Contains(body[name], []byte("(litellm_truncated ")) })
}

// whyNoPrompt says why a line has neither a prompt nor its length.
func whyNoPrompt(line object, e *entry) string {
	switch {
	case e.Unanswered != "":
		return "failed, and of unknown size, so the real demand was higher"
	case strings.HasPrefix(line.text("data"), "["):
		return "a page of results, of which jq -c '.data[]' makes lines"
	}
	return `no "messages", "prompt", "body" or "prompt_tokens"`
}

// generates is false for LiteLLM's lines of embeddings and the like, and for responses from its own
// cache.
func generates(line object) bool {
	kind := line.text("call_type")
	known := kind == "" || slices.ContainsFunc([]string{"completion", "responses", "messages"}, func(word string) bool { return strings.Contains(kind, word) })
	return known && !strings.EqualFold(line.text("cache_hit"), "true")
}

func (f *requestLog) readTimes(line object, e *entry) (err error) {
	startNames := fieldNames[timeColumn]
	if !line.has(startNames...) {
		return fmt.Errorf("it has no time: want one of %s beside each request body", strings.Join(startNames, ", "))
	}
	if e.millis, err = f.clock.millis(line.text(startNames...), e.number); err != nil {
		return err
	}
	since := func(names []string) (float64, error) {
		if !line.has(names...) {
			return 0, nil
		}
		ms, err := f.clock.millis(line.text(names...), e.number)
		return max(ms-e.millis, 0), err
	}
	if e.Duration, err = since(fieldNames[endColumn]); err != nil {
		return err
	}
	e.TTFT, err = since(fieldNames[firstTokenColumn])
	if e.TTFT >= e.Duration || strings.EqualFold(line.text(fieldNames[streamColumn]...), "false") { // a non-streaming response's first token comes at its end
		e.TTFT = 0
	}
	return err
}

// readUsage sets the token counts. Unknown ones are 0, but -1 for Cached.
func (f *requestLog) readUsage(line object, e *entry) error {
	usage := line.child("response").child("usage")
	if usage == nil {
		usage = line.child("usage")
	}
	if usage == nil {
		usage = line
	}
	var faults [3]error
	e.Input, faults[0] = usage.tokens(fieldNames[inputColumn]...)
	e.Output, faults[1] = usage.tokens(fieldNames[outputColumn]...)
	details := usage.child(detailsNames...)
	if details == nil { // LiteLLM's spend log has the response only if it stores prompts
		details = line.child("metadata").child("usage_object").child(detailsNames...)
	}
	if details == nil {
		details = usage
	}
	e.Cached, faults[2] = details.tokens(fieldNames[cachedColumn]...)
	if read, _ := usage.tokens("cache_read_input_tokens"); read >= 0 && !usage.has("prompt_tokens") { // Anthropic counts cached tokens separately
		written, _ := usage.tokens("cache_creation_input_tokens")
		e.Input += read + max(written, 0)
		e.Cached = read
	}
	e.Input, e.Output = max(e.Input, 0), max(e.Output, 0)
	return errors.Join(faults[:]...)
}

func (f *requestLog) finish(entries []*entry, r *Recording) error {
	withoutOutput := assumeOutputs(entries)
	var withoutInput, withCached int
	for _, e := range entries {
		if e.Cached >= 0 {
			withCached++
		}
		if e.Input == 0 {
			withoutInput++
		}
		if e.prompt == nil {
			e.Cached = min(max(e.Cached, 0), e.Input)
		}
	}
	r.Format = "log of requests, " + f.clock.form
	r.HasCachedTokens = 2*withCached > len(entries)
	r.warn(withoutInput > 0, "%d requests lack prompt_tokens, so a token is assumed to have 4 bytes", withoutInput)
	r.warn(withoutOutput == len(entries), "the log lacks completion_tokens, so each response is assumed to have %d tokens", assumedOutput)
	r.warn(withoutOutput > 0 && withoutOutput < len(entries), "%d requests lack completion_tokens, so their responses are assumed to be as long as the others'", withoutOutput)
	nameByPrompts(entries)
	r.nameWithoutPrompts(entries)
	f.clock.checkGivenUnit(r)
	f.groups.warnOfOthers(r)
	return nil
}

// nameByPrompts assigns unit IDs to the requests that have a prompt, from its hashes.
func nameByPrompts(entries []*entry) {
	var ids renumberer
	for _, e := range entries { // requests without a prompt have the number of their line as their id
		ids.lastRequest = max(ids.lastRequest, uint64(e.number))
	}
	for _, e := range entries {
		if e.prompt != nil {
			e.renumber(&ids)
		}
	}
}

// renumber turns the entry's hashes into ids, as a recording would have.
func (e *entry) renumber(ids *renumberer) {
	q := e.prompt
	q.Model, q.Unanswered = e.Model, e.Unanswered
	q.Began, q.TTFT, q.Duration = Millis(float64(e.Timestamp)), Millis(e.TTFT), Millis(e.Duration)
	q.PromptTokens, q.CachedTokens, q.OutputTokens = int64(cmp.Or(e.Input, -1)), int64(e.Cached), int64(e.Output)
	repeated := e.Repeated
	e.Line = *ids.line(q)
	e.Repeated = repeated
	e.HashIDs, e.prompt = nil, nil
	e.hashed = true
}

// bodyBlockBytes is the gateway's default block size.
const bodyBlockBytes = 512

// promptMembers are the JSON fields that make up a prompt. If a log has them at the top level of
// its lines, all other fields are ignored.
var promptMembers = []string{"messages", "prompt", "input", "system", "instructions", "tools", "tool_choice", "cache_salt", "chat_template_kwargs"}

// bodyOf finds the request in a line of a log. The body is nil if the line has none.
func bodyOf(line object) (body object, endpoint cbr.Endpoint) {
	outer := line.child("request", "request_body", "proxy_server_request")
	for _, body := range []object{outer.child("body"), outer, line.child("body")} {
		if endpoint := endpointOf(body); endpoint != cbr.Other {
			named := cbr.EndpointOf(cmp.Or(outer.text("url", "path"), line.text("url", "path", "endpoint")))
			return body, cmp.Or(named, endpoint)
		}
	}
	body = make(object)
	for _, source := range []object{line.child("model_parameters"), line} { // LiteLLM logs the tools separately
		for _, name := range promptMembers {
			if source.has(name) {
				body[name] = source[name]
			}
		}
	}
	if text := body["messages"]; len(text) > 0 && text[0] == '"' && !body.has("prompt") { // LiteLLM puts a completion's prompt here
		body["prompt"] = text
		delete(body, "messages")
	}
	if endpoint = endpointOf(body); endpoint == cbr.Other {
		return nil, endpoint
	}
	return body, endpoint
}

// endpointOf guesses a body's endpoint from its fields. It is cbr.Other without a prompt.
func endpointOf(body object) cbr.Endpoint {
	switch hasMessages := len(body["messages"]) > len("[]") && body["messages"][0] == '['; {
	case hasMessages && body.has("system"):
		return cbr.Messages
	case hasMessages:
		return cbr.Chat
	case body.has("prompt"):
		return cbr.Completions
	case body.has("input"):
		return cbr.Responses
	}
	return cbr.Other
}

// bodyHasher hashes request bodies as a gateway with default settings does. The zero value is
// ready.
type bodyHasher struct {
	encoder cbr.Encoder
	hasher  chain.Hasher
}

// hash returns a request that has only its prompt. The error says why the gateway would reject the
// body.
func (h *bodyHasher) hash(body object, endpoint cbr.Endpoint, model string) (*tap.Request, error) {
	body["model"], _ = json.Marshal(cmp.Or(model, "unnamed")) // a string: can't fail
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	h.hasher.Reset(chain.Key{}, bodyBlockBytes)
	parsed, err := h.encoder.Encode(endpoint, text, nil, &h.hasher)
	if err != nil {
		return nil, err
	}
	return &tap.Request{Prompt: observe.Prompt{
		Chain: slices.Clone(h.hasher.Hashes()), Marks: slices.Clone(h.hasher.Ends()), BlockSize: bodyBlockBytes,
		Bytes: parsed.Bytes, FollowUp: parsed.Phase == cbr.FollowUp,
	}}, nil
}

// Bounds of a modelGroups.
const maxGroupPairs, maxGroupNameBytes = 256, 256

// modelGroups holds the first pairs seen of a LiteLLM model group and the engine model behind it.
type modelGroups []modelGroup

type modelGroup struct{ group, model string }

func (all *modelGroups) add(group, model string) {
	pair := modelGroup{group, model}
	if len(*all) < maxGroupPairs && len(group)+len(model) <= maxGroupNameBytes && !slices.Contains(*all, pair) {
		*all = append(*all, pair)
	}
}

// warnOfOthers warns if the engines of the recording's group also serve another one, whose requests
// are not replayed.
func (all modelGroups) warnOfOthers(r *Recording) {
	for _, own := range all {
		i := slices.IndexFunc(all, func(other modelGroup) bool { return other.model == own.model && other.group != own.group })
		if own.group == r.Model && i >= 0 {
			r.warn(true, "the model_group %q has the same model as %q: if they share engines, replay both with --model %q", all[i].group, own.group, own.model)
			r.caveat(true, CaveatPartOfModel)
			return
		}
	}
}

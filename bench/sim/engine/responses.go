package engine

import (
	"cmp"
	"encoding/json"
	"strconv"
	"sync"
)

type responsesRequest struct {
	Model           string          `json:"model"`
	Instructions    string          `json:"instructions"`
	Input           json.RawMessage `json:"input"`
	MaxOutputTokens *int            `json:"max_output_tokens"`
	Temperature     *float64        `json:"temperature"`
	Stream          bool            `json:"stream"`
	Store           *bool           `json:"store"`
	Previous        *string         `json:"previous_response_id"`
	Tools           []tool          `json:"tools"`
	ToolChoice      json.RawMessage `json:"tool_choice"`
	CacheSalt       *string         `json:"cache_salt"`
	RequestID       string          `json:"request_id"` // becomes the response's id
}

// inputItem is one element of a list given as input.
type inputItem struct {
	Type      string          `json:"type"`
	Role      string          `json:"role"`
	Content   json.RawMessage `json:"content"`
	Name      string          `json:"name"`
	Arguments string          `json:"arguments"`
	Output    json.RawMessage `json:"output"`
}

// turns translates the input: a text, or a list of messages, calls and their results.
func (q *responsesRequest) turns() ([]message, error) {
	if len(q.Input) == 0 || string(q.Input) == "null" {
		return nil, missing("input")
	}
	if q.Input[0] == '"' {
		text, err := content(q.Input)
		return []message{{Role: "user", Content: text}}, err
	}
	var items []inputItem
	if err := json.Unmarshal(q.Input, &items); err != nil {
		return nil, decodeError(err)
	}
	var turns []message
	for _, it := range items {
		m, err := it.turn()
		if err != nil {
			return nil, decodeError(err)
		}
		if m.Role != "" {
			turns = append(turns, m)
		}
	}
	return turns, nil
}

func (it inputItem) turn() (message, error) {
	switch it.Type {
	case "function_call":
		return message{Role: "assistant", Calls: []toolCall{{Name: it.Name, Arguments: it.Arguments}}}, nil
	case "function_call_output":
		text, err := content(it.Output)
		return message{Role: "tool", Content: text}, err
	case "", "message":
		text, err := content(it.Content)
		return message{Role: it.Role, Content: text}, err
	}
	return message{}, nil // reasoning and the like: not rendered
}

// history returns the turns of the previous response's conversation, followed by the request's own.
func (c *call) history(q *responsesRequest) ([]message, error) {
	turns, err := q.turns()
	if err != nil || q.Previous == nil {
		return turns, err
	}
	before, ok := c.s.responses.get(*q.Previous)
	if !ok {
		return nil, notFound("response_id", "Response with id '%s' not found.", *q.Previous)
	}
	return append(before.turns[:len(before.turns):len(before.turns)], turns...), nil
}

func (c *call) createResponse() error {
	var q responsesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	turns, err := c.history(&q)
	if err != nil {
		return err
	}
	w, err := c.responsesGeneration(&q, turns)
	if err != nil {
		return err
	}
	j := c.s.newJob(0, w)
	reply := responsesReply{c: c, id: cmp.Or(q.RequestID, c.id("resp_")), item: c.id("msg_"), created: c.created(), model: w.model, q: &q, turns: turns, job: j}
	if q.Stream {
		return reply.stream(c.stream())
	}
	if err := c.complete([]*job{j}); err != nil {
		return err
	}
	return c.answer(reply.keep())
}

func (c *call) responsesGeneration(q *responsesRequest, turns []message) (generationRequest, error) {
	w, err := c.generationRequest(sampling{Model: q.Model, MaxTokens: q.MaxOutputTokens, CacheSalt: q.CacheSalt})
	if err != nil {
		return generationRequest{}, err
	}
	conv := conversation{preamble: preamble(rawTools(q.Tools)...), messages: turns}
	if q.Instructions != "" {
		conv.messages = append([]message{{Role: "system", Content: q.Instructions}}, turns...)
	}
	w.prompt = conv.render(true)
	if w.tool, err = requiredTool(q.Tools, q.ToolChoice); err != nil {
		return generationRequest{}, err
	}
	// In a scripted session, the user's text decides which tool the response calls.
	c.follow(&w, conv.messages, q.Tools)
	return w, c.checkLength(len(w.prompt), w.maxTokens)
}

// responsesReply is a response in the format of the Responses API.
type responsesReply struct {
	c        *call
	id, item string
	created  int64
	model    string
	q        *responsesRequest
	turns    []message
	job      *job
	sequence int
}

type responseObject struct {
	ID                string          `json:"id"`
	Object            string          `json:"object"`
	CreatedAt         int64           `json:"created_at"`
	Status            string          `json:"status"`
	Error             *string         `json:"error"`
	IncompleteDetails *incomplete     `json:"incomplete_details"`
	Instructions      *string         `json:"instructions"`
	Model             string          `json:"model"`
	Output            []any           `json:"output"`
	ParallelToolCalls bool            `json:"parallel_tool_calls"`
	Previous          *string         `json:"previous_response_id"`
	ToolChoice        string          `json:"tool_choice"`
	Tools             []any           `json:"tools"`
	Usage             *responseUsage  `json:"usage"`
	KVTransfer        json.RawMessage `json:"kv_transfer_params,omitempty"`
}

type incomplete struct {
	Reason string `json:"reason"`
}

type responseUsage struct {
	InputTokens        int           `json:"input_tokens"`
	InputTokensDetails cachedDetails `json:"input_tokens_details"`
	OutputTokens       int           `json:"output_tokens"`
	OutputDetails      outputDetails `json:"output_tokens_details"`
	TotalTokens        int           `json:"total_tokens"`
}

type cachedDetails struct {
	CachedTokens int `json:"cached_tokens"`
}

type outputDetails struct {
	ReasoningTokens int `json:"reasoning_tokens"`
}

type responseItem struct {
	ID        string         `json:"id"`
	Type      string         `json:"type"`
	Status    string         `json:"status"`
	Role      string         `json:"role,omitempty"`
	Content   []responsePart `json:"content,omitzero"` // for a message; empty until its text begins
	CallID    string         `json:"call_id,omitempty"`
	Name      string         `json:"name,omitempty"`
	Arguments string         `json:"arguments,omitempty"`
}

type responsePart struct {
	Type        string `json:"type"`
	Text        string `json:"text"`
	Annotations []any  `json:"annotations"`
}

// object returns the response with a status. A stream that was aborted before its first token has
// no output, as in vLLM.
func (a *responsesReply) object(status string) responseObject {
	o := responseObject{
		ID: a.id, Object: "response", CreatedAt: a.created, Status: status, Model: a.model, Output: []any{}, ParallelToolCalls: true,
		Previous: a.q.Previous, ToolChoice: "auto", Tools: []any{},
	}
	if status == "in_progress" {
		return o
	}
	if a.job.finish == "length" {
		o.Status, o.IncompleteDetails = "incomplete", &incomplete{"max_output_tokens"}
	}
	if !a.q.Stream || !a.c.s.hidesAbort(a.job) {
		o.Output = append(o.Output, a.output("completed"))
	}
	o.KVTransfer = a.job.transferParams
	n, m := len(a.job.prompt), a.job.produced
	o.Usage = &responseUsage{
		InputTokens: n, InputTokensDetails: cachedDetails{a.job.cached}, OutputTokens: m, TotalTokens: n + m,
	}
	return o
}

func (a *responsesReply) output(status string) responseItem {
	for _, k := range a.job.answer.Calls {
		return responseItem{ID: a.item, Type: "function_call", Status: status, CallID: k.ID, Name: k.Name, Arguments: k.Arguments}
	}
	it := responseItem{ID: a.item, Type: "message", Status: status, Role: "assistant", Content: []responsePart{}}
	if status == "completed" && !a.c.s.hidesAbort(a.job) {
		it.Content = []responsePart{a.part(a.job.text)}
	}
	return it
}

func (a *responsesReply) part(text string) responsePart {
	return responsePart{Type: "output_text", Text: text, Annotations: []any{}}
}

// keep remembers the finished response for previous_response_id, unless the client does not want
// that.
func (a *responsesReply) keep() responseObject {
	o := a.object("completed")
	if a.q.Store == nil || *a.q.Store {
		a.c.s.responses.put(a.id, stored{object: o, turns: append(a.turns[:len(a.turns):len(a.turns)], a.job.answer)})
	}
	return o
}

// event queues an event with its type and sequence number.
func (a *responsesReply) event(st *stream, name string, members ...string) {
	parts := append([]string{`{"type":"`, name, `","sequence_number":`, strconv.Itoa(a.sequence)}, members...)
	st.event(name, append(parts, "}")...)
	a.sequence++
}

// stream streams the response. Like vLLM, it sends response.created before anything has been
// computed.
func (a *responsesReply) stream(st *stream) error {
	opening := encode(a.object("in_progress"))
	a.event(st, "response.created", `,"response":`, opening)
	a.event(st, "response.in_progress", `,"response":`, opening)
	if err := st.flush(); err != nil {
		return err
	}
	begun := false
	return st.follow([]*job{a.job}, func(j *job) {
		if a.c.s.hidesAbort(j) {
			a.complete(st)
			return
		}
		if !begun {
			begun = true
			a.begin(st)
		}
		if text := j.fresh(); text != "" {
			a.event(st, "response.output_text.delta", a.position(), `,"content_index":0,"logprobs":[],"delta":`, encode(text))
		}
		if j.done {
			a.finish(st)
		}
	})
}

func (a *responsesReply) position() string {
	return `,"item_id":` + encode(a.item) + `,"output_index":0`
}

func (a *responsesReply) begin(st *stream) {
	a.event(st, "response.output_item.added", `,"output_index":0,"item":`, encode(a.output("in_progress")))
	if a.job.answer.Calls == nil {
		a.event(st, "response.content_part.added", a.position(), `,"content_index":0,"part":`, encode(a.part("")))
	}
}

func (a *responsesReply) finish(st *stream) {
	for _, k := range a.job.answer.Calls {
		a.event(st, "response.function_call_arguments.delta", a.position(), `,"delta":`, encode(k.Arguments))
		a.event(st, "response.function_call_arguments.done", a.position(), `,"arguments":`, encode(k.Arguments))
	}
	if a.job.answer.Calls == nil {
		a.event(st, "response.output_text.done", a.position(), `,"content_index":0,"logprobs":[],"text":`, encode(a.job.text))
		a.event(st, "response.content_part.done", a.position(), `,"content_index":0,"part":`, encode(a.part(a.job.text)))
	}
	a.event(st, "response.output_item.done", `,"output_index":0,"item":`, encode(a.output("completed")))
	a.complete(st)
}

func (a *responsesReply) complete(st *stream) {
	o := a.keep()
	a.event(st, "response."+o.Status, `,"response":`, encode(o))
}

// Bounds of the responses kept for follow-ups. The oldest go first.
const (
	maxStored      = 4096
	maxStoredBytes = 64 << 20
)

// stored is a response with the conversation up to its end. Conversations share their earlier
// turns, but each is charged in full.
type stored struct {
	object responseObject
	turns  []message
}

func (r stored) bytes() int {
	n := 0
	for _, m := range r.turns {
		n += len(m.Content) + 64
		for _, k := range m.Calls {
			n += len(k.Name) + len(k.Arguments)
		}
	}
	return n
}

type responseStore struct {
	mu    sync.Mutex
	byID  map[string]stored
	order []string // oldest first
	bytes int
}

func newResponseStore() *responseStore { return &responseStore{byID: make(map[string]stored)} }

func (st *responseStore) get(id string) (stored, bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	r, ok := st.byID[id]
	return r, ok
}

func (st *responseStore) put(id string, r stored) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.byID[id] = r
	st.order = append(st.order, id)
	st.bytes += r.bytes()
	for len(st.order) > 1 && (len(st.order) > maxStored || st.bytes > maxStoredBytes) {
		st.bytes -= st.byID[st.order[0]].bytes()
		delete(st.byID, st.order[0])
		st.order = st.order[1:]
	}
}

package combinations

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"syscall"
	"time"

	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

type entryPoint string

const (
	viaHTTP   entryPoint = "http"
	viaPicker entryPoint = "picker"
)

const (
	numberHeader  = "Openai-Beta" // a header that the gateway forwards to providers too
	timeoutHeader = "X-Stainless-Read-Timeout"
	pathPrefix    = "/llm"
	steeringField = "engine_knob"
	// patience is the clients' timeout. It is longer than any wait that the drawn settings allow.
	patience = 10 * time.Minute
)

// request records what a client sent and received.
type request struct {
	number       int
	api          *api // nil for a request that belongs to no API
	method, path string
	header       http.Header
	body         []byte
	tenant       *tenantSpec // nil without a keys file
	model        string      // as the client requests it
	system       string      // the system prompt of a chat, if it has one
	entryPoint   entryPoint
	sender
	// refusals is set for a deliberately invalid request, which must get one of these statuses.
	refusals []int
	// pinned is true if the request must go to the engine that has its stored response, such as its
	// previous_response_id. steers is true if its body has steeringField.
	pinned, steers bool
	// previous is the preceding turn, in a conversation of a calm seed.
	previous *request
	// repeats is the original request if this one is a client's retry with the same body, or nil.
	repeats *request
	// fresh is true if the request was sent alone, after all other traffic had ended.
	fresh bool
	// leaveAfter is the time after which the client disconnects, or 0 for never.
	leaveAfter time.Duration
	// gateway is the node that got the request, or nil if no node accepted the connection.
	gateway *gateway

	span
	status    int
	answer    []byte // without keep-alives
	err       error
	succeeded bool // see hasWholeAnswer
	visits    []*visit
	lines     []accessLine
	excused   excuse
}

func (r *request) String() string {
	text := fmt.Sprintf("request %d: %s %s of %q for %q by %s", r.number, r.method, r.path, r.tenantName(), r.model, r.entryPoint)
	if r.gateway != nil {
		text += " at " + r.gateway.name
	}
	text += fmt.Sprintf(", %d bytes, %v: status %d, error %v, %.300q; logged as %+v", len(r.body), r.span, r.status, r.err, r.answer[max(len(r.answer)-300, 0):], r.lines)
	for _, v := range r.visits {
		text += "\n    at " + v.String()
	}
	if r.excused.reason != "" {
		text += fmt.Sprintf("\n    excused: %s: %v", r.excused.reason, r.excused.cause)
	}
	return text
}

func (r *request) tenantName() string {
	if r.tenant == nil {
		return ""
	}
	return r.tenant.Name
}

// left reports whether the client disconnected before the response ended.
func (r *request) left() bool { return r.leaveAfter > 0 && errors.Is(r.err, context.DeadlineExceeded) }

// newRequest returns a numbered request with a random model, entry point, tenant and user.
func (w *world) newRequest(d dice) *request {
	r := &request{method: http.MethodPost, header: http.Header{}, model: oneOf(d, w.models...), entryPoint: oneOf(d, w.entryPoints...), span: span{to: forever}}
	if len(w.tenants) > 0 {
		r.tenant = oneOf(d, w.tenants...)
	}
	r.sender = w.drawSender(d)
	if d.chance(w.leaving) {
		r.leaveAfter = d.duration(time.Millisecond, 3*time.Second)
	}
	w.locked(func() {
		r.number = len(w.requests)
		w.requests = append(w.requests, r)
	})
	return r
}

// setPrompt builds the body from a conversation's turns, and appends the request's number to the
// last turn. extra overrides fields of the body, and a nil value removes a field.
func (r *request) setPrompt(d dice, a *api, turns []string, extra map[string]any) {
	turns = slices.Clone(turns)
	turns[len(turns)-1] += fmt.Sprintf(" #%d#", r.number)
	members := a.members(turns, d.between(2, 16))
	members["model"] = r.model
	if r.system != "" {
		members["messages"] = slices.Insert(messagesOf(turns), 0, map[string]string{"role": "system", "content": r.system})
	}
	if a.streams && d.chance(0.6) {
		members["stream"] = true
		if d.chance(0.5) && a.countsIfAsked {
			members["stream_options"] = map[string]bool{"include_usage": true}
		}
	}
	r.nameSender(d, members)
	maps.Copy(members, extra)
	maps.DeleteFunc(members, func(_ string, value any) bool { return value == nil })
	r.api, r.path = a, a.path
	r.body, _ = json.Marshal(members)
}

// send acts as a load balancer without health checks: it tries the nodes in random order until one
// accepts the connection. Envoy learns when a node stops, so requests through the picker only go to
// running nodes.
func (w *world) send(d dice, r *request) {
	var open []*gateway
	w.locked(func() {
		for _, g := range w.gateways {
			if g.ready && (!g.stopping || r.entryPoint == viaHTTP) && !slices.ContainsFunc(w.gateways, g.isReplacedBy(w)) {
				open = append(open, g)
			}
		}
	})
	d.Shuffle(len(open), func(i, j int) { open[i], open[j] = open[j], open[i] })
	for _, g := range open {
		if w.sendTo(g, r, d.chance(0.3)); r.gateway != nil {
			return
		}
	}
	time.Sleep(100 * time.Millisecond)
}

// isReplacedBy returns a predicate that matches later restarts of the same node.
func (g *gateway) isReplacedBy(w *world) func(*gateway) bool {
	return func(other *gateway) bool {
		return other.index == g.index && slices.Index(w.gateways, other) > slices.Index(w.gateways, g)
	}
}

func (w *world) sendTo(g *gateway, r *request, prefixed bool) {
	url := "http://" + w.address(g.name) + clientPort
	if r.entryPoint == viaPicker {
		url = "http://" + g.envoy
	}
	if prefixed && w.has("edge") {
		url += pathPrefix
	}
	limit := patience
	if r.leaveAfter > 0 {
		limit = r.leaveAfter
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	out, err := http.NewRequestWithContext(ctx, r.method, url+r.path, bytes.NewReader(r.body))
	w.must(err)
	out.Header.Set("Content-Type", "application/json")
	out.Header.Set("X-Request-Id", fmt.Sprint("request-", r.number))
	out.Header.Set(numberHeader, strconv.Itoa(r.number))
	if r.tenantName() != "" {
		out.Header.Set("Authorization", "Bearer "+nodetest.Key(r.tenant.Name))
	}
	if w.isNamedByProxy(r) {
		out.Header.Set(tenantHeader, r.tenant.Name)
		out.Header.Set("Authorization", "Bearer a-token-for-the-proxy")
	}
	if name := w.signedInAs(r); name != "" {
		out.Header.Set(userHeader, name)
	}
	maps.Copy(out.Header, r.header)
	w.locked(func() { r.from = w.now() })
	var status int
	var answer []byte
	resp, err := w.client.Do(out)
	if err == nil {
		status = resp.StatusCode
		answer, err = io.ReadAll(resp.Body)
		resp.Body.Close()
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return
	}
	w.locked(func() {
		r.gateway, r.to = g, w.now()
		r.status, r.answer, r.err = status, []byte(simtest.WithoutKeepalives(string(answer))), err
		r.succeeded = r.hasWholeAnswer()
	})
}

// api is one kind of request that engines serve.
type api struct {
	path string
	// members returns the fields of the body for a conversation's turns, which alternate between
	// the user and the model.
	members func(turns []string, tokens int) map[string]any
	// generates is true if the API generates text. computes is true if a request takes a slot.
	generates, computes bool
	streams             bool
	countsIfAsked       bool // a stream has usage only with stream_options
	salted              bool // the gateway sets a tenant's cache salt
	// only is "sglang" for a path that vLLM lacks, and "none" for one that no simulated engine has.
	only string
}

func messagesOf(turns []string) (messages []map[string]string) {
	for i, text := range turns {
		messages = append(messages, map[string]string{"role": [...]string{"user", "assistant"}[i%2], "content": text})
	}
	return messages
}

func withMessages(list, limit string) func([]string, int) map[string]any {
	return func(turns []string, tokens int) map[string]any {
		return map[string]any{list: messagesOf(turns), limit: tokens}
	}
}

func withText(member string, others map[string]any) func([]string, int) map[string]any {
	return func(turns []string, _ int) map[string]any {
		var text string
		for _, turn := range turns {
			text += turn
		}
		members := map[string]any{member: text}
		maps.Copy(members, others)
		return members
	}
}

var (
	chatAPI      = &api{path: "/v1/chat/completions", members: withMessages("messages", "max_tokens"), generates: true, computes: true, streams: true, countsIfAsked: true, salted: true}
	responsesAPI = &api{path: "/v1/responses", members: withMessages("input", "max_output_tokens"), generates: true, computes: true, streams: true, salted: true}

	allAPIs = []*api{
		chatAPI, responsesAPI,
		{path: "/v1/messages", members: withMessages("messages", "max_tokens"), generates: true, computes: true, streams: true, salted: true},
		{path: "/v1/completions", members: withText("prompt", map[string]any{"max_tokens": 8}), generates: true, computes: true, streams: true, countsIfAsked: true, salted: true},
		{path: "/generate", members: withText("text", map[string]any{"sampling_params": map[string]int{"max_new_tokens": 8}}), generates: true, computes: true, streams: true, only: "sglang", salted: true},
		{path: "/v1/embeddings", members: withText("input", nil), computes: true, salted: true},
		{path: "/v1/rerank", members: withText("query", map[string]any{"documents": []string{"one", "two"}}), computes: true, salted: true},
		{path: "/v1/score", members: withText("text_1", map[string]any{"text_2": "one"}), computes: true, salted: true},
		{path: "/tokenize", members: withText("prompt", nil)},
		{path: "/v1/messages/count_tokens", members: withMessages("messages", "max_tokens")},
		{path: "/api/chat", members: withMessages("messages", "seed"), computes: true, only: "none"},
	}
)

package proxy

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
)

func withAbortPaths(c *rigConfig) {
	c.Paths = []string{"/abort_request", "/abort_requests", "/inference/v1/abort_requests", "/pause", "/pause_generation"}
}

func TestAbortEndsTheWaitersThatItNames(t *testing.T) {
	longtest.SkipIfShort(t)
	waiters := []string{`"rid":"one"`, `"request_id":"two"`, `"rid":["three","x"]`}
	for name, c := range map[string]struct{ target, body, ends string }{
		"all of SGLang":          {"/abort_request", `{"abort_all":true}`, "yyy"},
		"a rid":                  {"/abort_request", `{"rid":"one"}`, "ynn"},
		"a batch":                {"/abort_request", `{"rid":"three"}`, "nny"},
		"nothing":                {"/abort_request", `{}`, "nnn"},
		"all of vLLM":            {"/abort_requests", `{}`, "yyy"},
		"ids":                    {"/abort_requests", `{"request_ids":["chatcmpl-two","chatcmpl-header-2"]}`, "nyy"},
		"one string":             {"/abort_requests", `{"request_ids":"chatcmpl-two"}`, "nyn"},
		"a completion's name":    {"/abort_requests", `{"request_ids":["cmpl-two-0"]}`, "nyn"},
		"the token API":          {"/inference/v1/abort_requests", `{"request_ids":"generate-tokens-two"}`, "nyn"},
		"no id at the token API": {"/inference/v1/abort_requests", `{"request_ids":[]}`, "nnn"},
		"a malformed body":       {"/abort_requests", `{"request_ids":7}`, "nnn"},
		"their model":            {"/abort_requests?model=m", `{}`, "yyy"},
		"another model":          {"/abort_requests?model=small", `{}`, "nnn"},
		"vLLM's pause":           {"/pause", ``, "yyy"},
		"a pause that keeps":     {"/pause?mode=keep", ``, "nnn"},
		"SGLang's pause":         {"/pause_generation", `{}`, "yyy"},
		"a pause in place":       {"/pause_generation", `{"mode":"in_place"}`, "nnn"},
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			path, _, _ := strings.Cut(c.target, "?")
			f.addListing("spare", `{"id":"small"}`, chatAnswer).route(path, status(200))
			f.add("a", delayed(answerTime, chatAnswer)).route(path, status(200))
			running := f.begin(chatPath, chat("first"))
			var pending []<-chan reply
			for i, id := range waiters {
				pending = append(pending, f.begin(chatPath, strings.Replace(chat("hi"), "{", "{"+id+",", 1), "X-Request-Id", "header-"+string(rune('0'+i))))
			}
			f.want(f.ask(c.target, c.body), 200)
			later := f.begin(chatPath, strings.Replace(chat("later"), "{", "{"+waiters[0]+",", 1))
			for i, done := range pending {
				if r := <-done; c.ends[i] == 'y' && (!r.has(410, "request_aborted") || r.took > time.Second/2) || c.ends[i] == 'n' && r.status != 200 {
					f.Errorf("waiter %d: %v, want it ended: %c", i, r, c.ends[i])
				}
			}
			f.want(<-running, 200)
			f.want(<-later, 200)
		}, withQueue(1), with(withAbortPaths))
	}
}

func TestAbortedRequestIsNotRetried(t *testing.T) {
	inVirtualFleet(t, "503", func(f *virtualFleet) {
		aborted := make(chan struct{})
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			<-aborted
			status(503)(w, r)
		}).route("/abort_request", func(http.ResponseWriter, *http.Request) { close(aborted) })
		pending := f.begin(chatPath, chat("hi"))
		f.add("b", chatAnswer).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
		f.want(<-pending, 410, "request_aborted")
	}, with(withAbortPaths))
}

func TestAbortNeedsNoPeerWhileAutoHoldsNothing(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", chatAnswer).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
	}, with(withAbortPaths), with(func(c *rigConfig) {
		c.SessionWait = router.AutoSessionWait
		c.AbortAtPeers = func(context.Context, []byte) []string { return []string{"silent"} }
	}))
}

func TestAbortFailsWhileAPeerMayHoldWaiters(t *testing.T) {
	var sent []byte
	inVirtualFleet(t, "silent peer", func(f *virtualFleet) {
		f.add("a", delayed(answerTime, chatAnswer)).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 502, "has not confirmed", "at 1 of 1 engines", `"total_workers":1`)
		f.want(f.ask("/abort_request?local=true", `{"abort_all":true}`), 200)
		running, waiter := f.begin(chatPath, chat("first")), f.begin(chatPath, chat("second"))
		if !f.proxy.HandleAbort(sent) || f.proxy.HandleAbort([]byte("{")) {
			f.Errorf("the message %q is not taken, or a broken one is", sent)
		}
		f.want(<-waiter, 410)
		f.want(<-running, 200)
	}, withQueue(1), with(withAbortPaths), with(func(c *rigConfig) {
		c.AbortAtPeers = func(_ context.Context, message []byte) []string {
			if !strings.Contains(string(message), "poll") {
				sent = message
			}
			return []string{"gw-2"}
		}
	}))
}

func TestAbortBetweenTheLegsEndsASplitRequest(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 d0")
	g.fail([]fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		g.proxy.HandleAbort([]byte(`{"all":true}`))
		e.ServeHTTP(w, r)
	}}, nil)
	g.expect(410, chatPath, splitChat(1, false))
	if legs := g.fabric.Stats().DecodeLegs; legs != 0 {
		t.Errorf("%d decode legs were sent", legs)
	}
}

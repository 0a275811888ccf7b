package combinations

import (
	"bytes"
	"context"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"kvca/bench/sim/engine"
)

// stopForAWhile ends an engine in one of vLLM's ways, while requests of all kinds arrive, and starts it again.
func (w *world) stopForAWhile(d dice, e *engineHost) {
	cfg := engine.StopConfig{
		Way:             oneOf(d, engine.StopWays()...),
		ShutdownTimeout: oneOf(d, time.Millisecond, time.Second, 5*time.Second),
		KillAfter:       oneOf(d, 6*time.Second, 30*time.Second),
	}
	var clients sync.WaitGroup
	defer clients.Wait()
	generating := slices.DeleteFunc(slices.Clone(allAPIs), func(a *api) bool { return !a.generates || a.only != "" })
	for range 10 {
		d := d.fork()
		clients.Go(func() {
			time.Sleep(d.duration(0, 1400*time.Millisecond))
			r := w.newRequest(d)
			r.model = e.model
			r.setPrompt(d, oneOf(d, generating...), []string{d.words(oneOf(d, 100, 3000))}, nil)
			w.send(d, r)
		})
	}
	time.Sleep(time.Second)
	w.during(string(cfg.Way), e.id, func() {
		var server *engine.Server
		var httpServer *http.Server
		w.locked(func() { server, httpServer = e.server, e.httpServer })
		server.Stop(context.Background(), httpServer, cfg)
		aWhile(d)
		e.kill()
		e.start()
	})
}

// stopOf returns the stop that a visit has met, or nil.
func (w *world) stopOf(v *visit) *incident {
	for _, way := range engine.StopWays() {
		if i := w.incidentOf(v.engine.id, v.span, string(way)); i != nil {
			return i
		}
	}
	return nil
}

// answerText finds the pieces of generated text in an answer of any API.
var answerText = regexp.MustCompile(`"(?:content|text|delta)": ?"([a-z .]+)"`)

func isWhole(answer []byte) bool {
	return slices.ContainsFunc(answerText.FindAllSubmatch(answer, -1), func(piece [][]byte) bool { return engine.IsWhole(string(piece[1])) })
}

func (r *request) streams() bool { return bytes.Contains(r.body, []byte(`"stream":true`)) }

// checkWhole reads the text of an answer that a client's library takes without an error.
func (w *world) checkWhole(r *request) {
	if r.api == nil || !r.api.generates || r.status != http.StatusOK || r.err != nil || errorEvent.Match(r.answer) {
		return
	}
	switch {
	case isWhole(r.answer):
		w.judge(promiseWhole)
	case w.hadIncident("", r.widened(onItsWay, 0), aborting):
		w.tally.Excused["half an answer: an abort was asked for"]++
	case r.api == responsesAPI && answerText.Match(r.answer) && len(r.visits) > 0 && w.stopOf(r.visits[len(r.visits)-1]) != nil:
		w.tally.Excused["half an answer: vLLM ends a response that has begun like a whole one"]++
	default:
		w.expect(promiseWhole, false, "%v", r)
	}
}

// checkMovedOn judges a request whose first engine stopped before the client had any output. Envoy can't move one.
// A failure is left to the excuses, none of which covers it while another engine could serve it.
func (w *world) checkMovedOn(r *request) {
	if r.entryPoint != viaHTTP || r.api == nil || !r.api.generates || r.refusals != nil || r.left() || len(r.visits) == 0 {
		return
	}
	first := r.visits[0]
	if w.stopOf(first) != nil && first.engine.role == "" && !isWhole(first.answer) && !r.hadOutputFrom(first) {
		w.expect(promiseMovesOn, r.succeeded || r.excused.reason != "", "%v", r)
	}
}

// hadOutputFrom reports whether a visit has sent output that can't be taken back.
func (r *request) hadOutputFrom(v *visit) bool {
	return r.streams() && v.status == http.StatusOK && answerText.Match(v.answer)
}

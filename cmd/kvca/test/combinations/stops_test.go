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

// stopForAWhile shuts an engine down in one of the ways in which vLLM stops, while requests for
// several APIs arrive. It then restarts the engine.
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

// stopOf returns the engine shutdown that overlapped with a visit, or nil.
func (w *world) stopOf(v *visit) *incident {
	for _, way := range engine.StopWays() {
		if i := w.incidentOf(v.engine.id, v.span, string(way)); i != nil {
			return i
		}
	}
	return nil
}

// answerText matches the pieces of generated text in a response of any API.
var answerText = regexp.MustCompile(`"(?:content|text|delta)": ?"([a-z .]+)"`)

func isWhole(answer []byte) bool {
	return slices.ContainsFunc(answerText.FindAllSubmatch(answer, -1), func(piece [][]byte) bool { return engine.IsWhole(string(piece[1])) })
}

func (r *request) streams() bool { return bytes.Contains(r.body, []byte(`"stream":true`)) }

// checkWhole checks that a response that a client library would accept without an error has its
// complete text.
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

// checkMovedOn checks that a request is retried elsewhere if its first engine stopped before the
// client received any output. Envoy can't do that, so requests through the picker are skipped. A
// failure needs an excuse, and none applies while another engine could serve the request.
func (w *world) checkMovedOn(r *request) {
	if r.entryPoint != viaHTTP || r.api == nil || !r.api.generates || r.refusals != nil || r.left() || len(r.visits) == 0 {
		return
	}
	first := r.visits[0]
	if w.stopOf(first) != nil && first.engine.role == "" && !isWhole(first.answer) && !r.hadOutputFrom(first) {
		w.expect(promiseMovesOn, r.succeeded || r.excused.reason != "", "%v", r)
	}
}

// hadOutputFrom reports whether a visit has streamed output to the client, after which no retry is
// possible.
func (r *request) hadOutputFrom(v *visit) bool {
	return r.streams() && v.status == http.StatusOK && answerText.Match(v.answer)
}

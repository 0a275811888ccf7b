package combinations

import (
	"net/http"
	"sync"
	"time"
)

// killTwoInTurn kills two engines of a model within seconds, while clients retry their failed
// requests. Both engines hang first, so that requests that the gateway moves from the first engine
// are still on the second one when that dies.
func (w *world) killTwoInTurn(d dice) {
	time.Sleep(d.duration(time.Second, busyTime/2))
	var all sync.WaitGroup
	defer all.Wait()
	killed := 0
	for _, e := range w.fleet {
		if killed == 2 || e.model != mainModel || !e.busy.CompareAndSwap(false, true) {
			continue
		}
		killed++
		after, d := time.Duration(2*killed)*time.Second, d.fork()
		all.Go(func() {
			defer e.busy.Store(false)
			w.during("hung", e.id, func() {
				e.order(http.MethodPost, "/sim/fail", `{"mode":"hang","count":-1}`)
				time.Sleep(after)
			})
			w.killForAWhile(d, e)
		})
	}
	for range 6 {
		d := d.fork()
		all.Go(func() { w.repeatUntilAnswered(d) })
	}
}

// repeatUntilAnswered sends one chat up to three times, as an SDK does.
func (w *world) repeatUntilAnswered(d dice) {
	time.Sleep(d.duration(time.Millisecond, time.Second))
	first := w.newRequest(d)
	first.model = mainModel
	first.setPrompt(d, chatAPI, []string{d.words(100)}, map[string]any{"stream": false, "stream_options": nil})
	w.send(d, first)
	for r, tries := first, 1; tries < 3 && r.status >= http.StatusInternalServerError; tries++ {
		time.Sleep(time.Second)
		r = w.newRequest(d)
		w.locked(func() {
			*r = request{
				number: r.number, repeats: first, span: r.span, api: first.api, method: first.method, path: first.path, header: first.header,
				body: first.body, tenant: first.tenant, model: first.model, entryPoint: first.entryPoint, sender: first.sender,
			}
		})
		w.send(d, r)
	}
}

// checkInnocent checks that a client's retry is not rejected as a request that crashes engines. No
// request in these tests crashes an engine.
func (w *world) checkInnocent(r *request) {
	if r.repeats != nil && !w.looksLikeCrasher(r) {
		w.expect(promiseInnocent, r.gatewayCode() != "request_crashed_engines", "%v", r)
	}
}

// looksLikeCrasher reports whether three engines were killed while they ran earlier tries of the
// request. A gateway can't distinguish that from three crashes that the request caused.
func (w *world) looksLikeCrasher(r *request) bool {
	kills := 0
	for _, try := range w.requests[:r.number] {
		if r.repeats == nil || try != r.repeats && try.repeats != r.repeats {
			continue
		}
		for _, v := range try.visits {
			if !v.whole && w.hadIncident(v.engine.id, v.span, "killed") {
				kills++
			}
		}
	}
	return kills >= 3
}

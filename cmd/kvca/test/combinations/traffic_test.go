package combinations

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

// repeat starts clients at random intervals for busyTime, and waits for all of them.
func (w *world) repeat(d dice, meanPause time.Duration, client func(dice)) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for end := w.now() + busyTime; ; {
		if time.Sleep(d.duration(0, 2*meanPause)); w.now() > end {
			return
		}
		own := d.fork()
		clients.Go(func() { client(own) })
	}
}

// askQuestions sends single-turn prompts, some of them with a shared prefix.
func (w *world) askQuestions(d dice) {
	common := d.words(3000)
	w.repeat(d, oneOf(d, 400*time.Millisecond, time.Second), func(d dice) {
		r := w.newRequest(d)
		var extra map[string]any
		if r.steers = w.has("steering") && d.chance(0.2); r.steers {
			extra = map[string]any{steeringField: 1}
		}
		r.setPrompt(d, oneOf(d, w.apis...), []string{oneOf(d, "", common) + d.words(oneOf(d, 20, 600, 5000, 10000))}, extra)
		w.send(d, r)
	})
}

// runAgents runs more growing sessions than the caches hold.
func (w *world) runAgents(d dice) {
	generating := slices.DeleteFunc(slices.Clone(w.apis), func(a *api) bool { return !a.generates })
	end := w.now() + busyTime
	var agents sync.WaitGroup
	defer agents.Wait()
	for i := range d.between(3, 12) {
		d := d.fork()
		agents.Go(func() {
			time.Sleep(time.Duration(i) * time.Second)
			w.runAgent(d, oneOf(d, generating...), fmt.Sprint("agent-", i), end)
		})
	}
}

func (w *world) runAgent(d dice, a *api, name string, end time.Duration) {
	turns := []string{d.words(d.between(12000, 20000))}
	named := d.chance(0.6)
	first := w.newRequest(d)
	for r := first; ; r = w.newRequest(d) {
		r.tenant, r.model = first.tenant, first.model
		if named {
			r.header.Set("X-Session-Id", name)
		}
		r.setPrompt(d, a, turns, nil)
		if w.send(d, r); w.now() > end {
			break
		}
		turns[len(turns)-1] += fmt.Sprintf(" #%d#", r.number)
		turns = append(turns, r.answerText(), d.words(200))
		if r.status != http.StatusOK {
			time.Sleep(time.Second)
		}
		time.Sleep(d.duration(0, 200*time.Millisecond))
	}
	if named && d.chance(0.5) {
		for _, g := range w.running() {
			w.ask(http.MethodPost, "http://"+w.address(g.name)+clientPort+"/finish_session?session_id="+name, "", w.keyFor(first.tenant))
			break
		}
	}
}

func (w *world) keyFor(t *tenantSpec) string {
	if t == nil || t.Name == "" {
		return ""
	}
	return nodetest.Key(t.Name)
}

// sendBursts sends copies of a prompt at the same moment.
func (w *world) sendBursts(d dice) {
	w.repeat(d, 8*time.Second, func(d dice) {
		prompt := []string{d.words(oneOf(d, 100, 6000))}
		var copies sync.WaitGroup
		defer copies.Wait()
		for range d.between(4, 16) {
			d := d.fork()
			r := w.newRequest(d)
			r.setPrompt(d, oneOf(d, w.apis...), prompt, nil)
			copies.Go(func() { w.send(d, r) })
		}
	})
}

var responseID = regexp.MustCompile(`"id": ?"(resp_[^"]*)"`)

// continueResponses stores a response, lets a random tenant try to fetch it, and then continues it
// with previous_response_id.
func (w *world) continueResponses(d dice) {
	w.repeat(d, 3*time.Second, func(d dice) {
		first := w.newRequest(d)
		first.setPrompt(d, responsesAPI, []string{d.words(1000)}, map[string]any{"store": true})
		w.send(d, first)
		id := responseID.FindSubmatch(first.answer)
		if id == nil || !first.succeeded {
			return
		}
		stranger := w.newRequest(d)
		if stranger.tenant != first.tenant && !w.ever("share-responses", true) {
			stranger.refusals = []int{http.StatusNotFound}
		}
		stranger.method, stranger.path, stranger.model, stranger.pinned = http.MethodGet, "/v1/responses/"+string(id[1]), first.model, true
		w.send(d, stranger)

		next := w.newRequest(d)
		next.tenant, next.model, next.pinned = first.tenant, first.model, true
		next.setPrompt(d, responsesAPI, []string{d.words(100)}, map[string]any{"previous_response_id": string(id[1])})
		w.send(d, next)
	})
}

// mistakes each turn a valid chat into a request that must be rejected.
var mistakes = []func(w *world, r *request){
	func(_ *world, r *request) {
		r.method, r.path, r.body, r.refusals = http.MethodGet, "/favicon.ico", nil, []int{http.StatusNotFound}
	},
	func(_ *world, r *request) { r.method, r.refusals = http.MethodPut, []int{http.StatusMethodNotAllowed} },
	func(_ *world, r *request) { r.body, r.refusals = r.body[:len(r.body)/2], []int{http.StatusBadRequest} },
	func(_ *world, r *request) { r.body, r.refusals = nil, []int{http.StatusBadRequest} },
	func(_ *world, r *request) {
		r.body, r.refusals = []byte(`{"model":"unheard-of"}`), []int{http.StatusNotFound}
	},
	func(_ *world, r *request) {
		r.body, r.refusals = fmt.Appendf(nil, `{"model":%q,"messages":7}`, r.model), []int{http.StatusBadRequest}
	},
	func(_ *world, r *request) {
		r.header.Set("Content-Encoding", "gzip")
		r.refusals = []int{http.StatusUnsupportedMediaType}
	},
	func(_ *world, r *request) { r.path, r.refusals = "/update_weights", []int{http.StatusForbidden} },
	func(_ *world, r *request) {
		r.method, r.path, r.body = http.MethodGet, "/v1/realtime?model=main", nil
		r.refusals = []int{http.StatusUpgradeRequired, http.StatusNotImplemented}
	},
	func(w *world, r *request) {
		if len(w.tenants) > 0 {
			r.header.Set("Authorization", "Bearer "+nodetest.Key("nobody"))
			r.refusals = []int{http.StatusUnauthorized}
		}
	},
}

// sendMistakes sends invalid requests, and prompts that are too long for any engine or for the
// gateway.
func (w *world) sendMistakes(d dice) {
	w.repeat(d, time.Second, func(d dice) {
		r := w.newRequest(d)
		if d.chance(0.2) {
			r.setPrompt(d, chatAPI, []string{strings.Repeat(d.words(1000), oneOf(d, 60, 140))}, nil)
			r.refusals = []int{http.StatusBadRequest, http.StatusRequestEntityTooLarge}
		} else {
			r.setPrompt(d, chatAPI, []string{d.words(100)}, nil)
			oneOf(d, mistakes...)(w, r)
		}
		w.send(d, r)
	})
}

// readAdminAPI reads what operators and dashboards read.
func (w *world) readAdminAPI(d dice) {
	w.repeat(d, 2*time.Second, func(d dice) {
		running := w.running()
		if len(running) == 0 {
			return
		}
		g := oneOf(d, running...)
		w.askAdmin(g, http.MethodPost, "/explain", fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":%q}]}`, oneOf(d, w.models...), d.words(5000)))
		w.askAdmin(g, http.MethodGet, oneOf(d, "/cluster/status", "/metrics", "/backends", "/live", "/decisions", "/requests", "/internal/kv-index"), "")
		w.ask(http.MethodGet, "http://"+w.address(g.name)+trustedPort+"/v1/models", "", "")
	})
}

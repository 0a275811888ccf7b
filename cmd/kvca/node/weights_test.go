package node

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

// trainedEngine is a fake SGLang whose completions contain the version of its weights. It has no
// endpoint that reports the version, so a node only learns it from an update.
type trainedEngine struct {
	mu           sync.Mutex
	start        time.Time
	weights      string
	failsUpdates bool
}

func (e *trainedEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	e.mu.Lock()
	defer e.mu.Unlock()
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m","owned_by":"sglang"}]}`)
	case "/metrics":
		fmt.Fprintf(w, "sglang:num_running_reqs 0\nprocess_start_time_seconds %d\n", e.start.Unix())
	case "/v1/completions":
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"choices":[{"text":%q,"finish_reason":"stop"}],"id":%q}`, e.weights, r.Host)
	case "/update_weights_from_tensor":
		if e.failsUpdates {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		e.weights = strings.Trim(strings.TrimPrefix(string(body), `{"step":`), `"}`)
		fallthrough
	default:
		io.WriteString(w, "{}")
	}
}

func (e *trainedEngine) setFailing(on bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.failsUpdates = on
}

func (f *operatedFleet) addTrained(name string) *trainedEngine {
	e := &trainedEngine{start: time.Now(), weights: "start"}
	f.serve(name, e)
	return e
}

func (f *operatedFleet) postTo(url, body string) (status int, text string) {
	resp, err := f.http.Post(url, "application/json", strings.NewReader(body))
	f.must(err)
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	f.must(err)
	return resp.StatusCode, string(data)
}

func (f *operatedFleet) updateWeights(n *configured, query, step string, want int) {
	f.Helper()
	answer := httptest.NewRecorder()
	n.health.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, "/update_weights_from_tensor"+query, strings.NewReader(`{"step":"`+step+`"}`)))
	if answer.Code != want {
		f.Fatalf("the update got %d, want %d: %s", answer.Code, want, answer.Body)
	}
}

// wantWeights checks that a node's responses come only from the weights of the given step, and from
// the given number of engines.
func (f *operatedFleet) wantWeights(n *configured, step string, engines int) {
	f.Helper()
	used := make(map[string]bool)
	for i := range 20 {
		status, text := f.postTo(n.ClientURL()+"/v1/completions", fmt.Sprintf(`{"model":"m","prompt":"%d"}`, i))
		if status != http.StatusOK || !strings.Contains(text, `"`+step+`"`) {
			f.Fatalf("%s answered %d, want the weights %s: %s", n.Name(), status, step, text)
		}
		used[text] = true // the text includes the engine's name
	}
	if len(used) != engines {
		f.Errorf("%s has used %v, want %d engines", n.Name(), used, engines)
	}
}

func TestNoNodeServesAnEngineThatHasFailedAnUpdate(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		const policy = "policy: round-robin\n"
		f.addTrained("good")
		bad := f.addTrained("bad")
		first, joined := f.start(policy+"backend: [good=$good, bad=$bad]"), f.start("")
		time.Sleep(time.Minute)
		f.updateWeights(joined, "", "one", http.StatusOK)
		f.wantWeights(first, "one", 2)

		bad.setFailing(true)
		f.updateWeights(first, "", "two", http.StatusBadGateway)
		f.wantWeights(first, "two", 1)
		f.wantWeights(joined, "two", 1)
		late := f.cluster.run(f.T, "c", "")
		f.wantWeights(late, "two", 1)

		bad.setFailing(false)
		f.updateWeights(first, "", "two", http.StatusOK)
		for _, n := range []*configured{first, joined, late} {
			f.wantWeights(n, "two", 2)
		}
	})
}

func TestLocalUpdatesLeaveTheOtherNodesEnginesInService(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addTrained("east")
		f.addTrained("west")
		a, b := f.start("backend: [east=$east]"), f.start("backend: [west=$west]")
		for _, step := range []string{"one", "two"} {
			f.updateWeights(a, "?local=true", step, http.StatusOK)
			time.Sleep(time.Minute)
			f.updateWeights(b, "?local=true", step, http.StatusOK)
			f.wantWeights(a, step, 1)
			f.wantWeights(b, step, 1)
		}
	})
}

package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/requestlog"
)

// slowOllama has the model "warm" loaded. The first request for "cold" makes it swap models, which
// takes 5 s. The prompt selects other behavior: "long" takes 7 s, "streams" streams for 30 s, and
// "unlucky" is rejected once.
type slowOllama struct {
	load, refusal sync.Once
	loaded        chan struct{}
}

func (e *slowOllama) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"warm","owned_by":"library"},{"id":"cold","owned_by":"library"}]}`)
	case "/api/ps":
		model := "warm"
		select {
		case <-e.loaded:
			model = "cold"
		default:
		}
		fmt.Fprintf(w, `{"models":[{"name":%[1]q,"model":%[1]q}]}`, model)
	case "/v1/completions":
		e.complete(w, r)
	default:
		http.NotFound(w, r)
	}
}

func (e *slowOllama) complete(w http.ResponseWriter, r *http.Request) {
	var body struct{ Model, Prompt string }
	json.NewDecoder(r.Body).Decode(&body)
	w.Header().Set("Content-Type", "application/json")
	if body.Model == "cold" {
		e.load.Do(func() { time.AfterFunc(5*time.Second, func() { close(e.loaded) }) })
		<-e.loaded
	}
	switch body.Prompt {
	case "long":
		time.Sleep(7 * time.Second)
	case "streams":
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, "data: {\"choices\":[{\"text\":\"fine\"}]}\n\n")
		w.(http.Flusher).Flush()
		time.Sleep(30 * time.Second)
		io.WriteString(w, "data: [DONE]\n\n")
		return
	case "unlucky":
		e.refusal.Do(func() {
			time.Sleep(500 * time.Millisecond)
			w.WriteHeader(http.StatusTooManyRequests)
		})
	}
	io.WriteString(w, `{"choices":[{"text":"fine"}]}`)
}

// serveOllama serves one slowOllama at each host, and returns the setting that makes them backends.
func (v virtualCluster) serveOllama(t *testing.T, hosts ...string) string {
	return v.serveEngine(t, &slowOllama{loaded: make(chan struct{})}, hosts...)
}

func (v virtualCluster) serveEngine(t *testing.T, e http.Handler, hosts ...string) string {
	setting := "max_index_bytes: 8MiB\nbackend:\n"
	for _, host := range hosts {
		listener, err := v.network.Host(host).Listen(80)
		if err != nil {
			t.Fatal(err)
		}
		go http.Serve(listener, e) // it ends with the network
		setting += fmt.Sprintf("- {id: %s, url: 'http://%s:80'}\n", host, v.network.Host(host).IP())
	}
	return setting
}

// complete sends a node a request of the user ann. The prompt is also the request's ID.
func (v virtualCluster) complete(t *testing.T, node, model, prompt string) {
	client := &http.Client{Transport: &http.Transport{DialContext: simtest.NodeNetwork{Host: v.network.Host("client")}.Dial, DisableKeepAlives: true}}
	body := fmt.Sprintf(`{"model":%q,"prompt":%q,"user":"ann"}`, model, prompt)
	req, _ := http.NewRequest(http.MethodPost, fmt.Sprintf("http://%s:8080/v1/completions", v.network.Host(node).IP()), strings.NewReader(body))
	req.Header.Set("X-Request-Id", prompt)
	resp, err := client.Do(req)
	if err != nil {
		t.Error(err)
		return
	}
	io.Copy(io.Discard, resp.Body)
	resp.Body.Close()
	time.Sleep(time.Second / 10)
}

// completeInTurn sends the first request to the node a. While that runs, it sends the others one
// after another. It waits for all of them.
func (v virtualCluster) completeInTurn(t *testing.T, model, first string, others ...string) {
	var running sync.WaitGroup
	running.Go(func() { v.complete(t, "a", model, first) })
	time.Sleep(time.Second / 10)
	for _, prompt := range others {
		v.complete(t, "a", model, prompt)
	}
	running.Wait()
}

func requestsAt(t *testing.T, n *configured, query string) (list requestlog.List) {
	t.Helper()
	if err := json.Unmarshal(getAdmin(n.Node, "/requests?"+query).Body.Bytes(), &list); err != nil || len(list.Requests) == 0 {
		t.Fatalf("%s finds %+v, error %v", query, list, err)
	}
	return list
}

func TestAnyNodeFindsARequestAndNamesASilentPeer(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		settings := "max_active: 1\n" + v.serveOllama(t, "engine")
		v.run(t, "a", settings+"access_log_user: true\n")
		b := v.run(t, "b", settings)
		v.run(t, "c", settings)
		time.Sleep(5 * time.Second)
		v.completeInTurn(t, "warm", "long", "ticket")
		list := requestsAt(t, b, "id=ticket")
		if r := list.Requests[0]; list.Nodes != 3 || list.Matched != 1 || r.Node != "a" || r.MainDelay != "queue" || r.User != "ann" || r.Backend != "engine" {
			t.Errorf("found %+v", list)
		}

		v.network.Partition([]string{"a", "b", "engine", "client"}, []string{"c"})
		for _, after := range []time.Duration{0, 30 * time.Second} { // before and after the cluster has noticed
			time.Sleep(after)
			began := time.Now()
			list = requestsAt(t, b, "id=ticket")
			if took := time.Since(began); fmt.Sprint(list.MissingNodes, list.OutdatedNodes) != "[c] []" || took > time.Second/2 {
				t.Errorf("%v after c was cut off, the search took %v and found %+v", after, took, list)
			}
		}
	})
}

func TestRequestForAnUnknownModelIsFoundByThatName(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		a := v.run(t, "a", v.serveOllama(t, "engine"))
		time.Sleep(time.Second)
		a.proxy.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/completions", strings.NewReader(`{"model":"nope","prompt":"x"}`)))
		if list := requestsAt(t, a, "model=nope"); list.Matched != 1 || list.Requests[0].Code != "model_not_found" || list.Requests[0].Model != "" {
			t.Errorf("found %+v", list)
		}
	})
}

func TestRequestsThatWaitForAModelLoadReportItAsTheirDelay(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		a := v.run(t, "a", v.serveOllama(t, "engine"))
		time.Sleep(time.Second)
		// The stream triggers the model load. The second request arrives during the load, and the
		// third before the node has read the engine's models again. The last one arrives later,
		// while the stream still runs.
		v.completeInTurn(t, "cold", "streams", "second", "third", "long", "long")
		for id, want := range map[string]string{"streams": "load", "second": "load", "third": "none", "long": "none"} {
			if r := requestsAt(t, a, "id="+id).Requests[0]; r.MainDelay != want || r.User != "" {
				t.Errorf("want the main delay %s and no user, got %+v", want, r)
			}
		}
	})
}

// A request through the node a makes the engine swap models. The node b has not read the engine's
// models since.
func TestRequestAfterAPeersModelSwapReportsTheLoadAsItsDelay(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		settings := v.serveOllama(t, "engine")
		v.run(t, "a", settings)
		b := v.run(t, "b", settings)
		time.Sleep(5 * time.Second)
		var swap sync.WaitGroup
		defer swap.Wait()
		swap.Go(func() { v.complete(t, "a", "cold", "swaps") })
		time.Sleep(time.Second)
		v.complete(t, "b", "warm", "long")
		if r := requestsAt(t, b, "id=long").Requests[0]; r.MainDelay != "load" {
			t.Errorf("got %+v", r)
		}
	})
}

// oneAtATime is a fake vLLM that generates one response at a time, with 100 tokens in 2 s. It
// reports the other requests as waiting.
type oneAtATime struct {
	slot    chan struct{}
	waiting atomic.Int64
}

func (e *oneAtATime) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
	case "/metrics":
		fmt.Fprintf(w, "vllm:num_requests_running %d\nvllm:num_requests_waiting %d\n", len(e.slot), e.waiting.Load())
	case "/v1/completions":
		e.waiting.Add(1)
		e.slot <- struct{}{}
		e.waiting.Add(-1)
		w.Header().Set("Content-Type", "text/event-stream")
		for range 100 {
			time.Sleep(20 * time.Millisecond)
			io.WriteString(w, "data: {\"choices\":[{\"text\":\"word\"}]}\n\n")
			w.(http.Flusher).Flush()
		}
		io.WriteString(w, "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":3,\"completion_tokens\":100}}\n\ndata: [DONE]\n\n")
		<-e.slot
	}
}

// The burst falls between two scrapes of the engine, and the prompts are too short to measure the
// prefill speed.
func TestWaitInsideAnEngineIsReportedAsBacklog(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		a := v.run(t, "a", v.serveEngine(t, &oneAtATime{slot: make(chan struct{}, 1)}, "engine"))
		time.Sleep(time.Second)
		send := func(id string) {
			r := httptest.NewRequest(http.MethodPost, "/v1/completions", strings.NewReader(`{"model":"m","prompt":"hello","stream":true}`))
			r.Header.Set("X-Request-Id", id)
			a.proxy.ServeHTTP(httptest.NewRecorder(), r)
		}
		send("shows-the-pace")
		var burst sync.WaitGroup
		for _, id := range []string{"first", "second"} {
			burst.Go(func() { send(id) })
			time.Sleep(time.Millisecond)
		}
		burst.Wait()
		if r := requestsAt(t, a, "id=first").Requests[0]; r.MainDelay != "none" || r.Delay > 100 {
			t.Errorf("got %+v", r)
		}
		if r := requestsAt(t, a, "order=first_token").Requests[0]; r.RequestID != "second" || r.MainDelay != "backlog" || r.Backlog != 1 || r.FirstToken < 2000 {
			t.Errorf("got %+v", r)
		}
	})
}

func TestRetriedRequestListsItsFailedAttempt(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		a := v.run(t, "a", v.serveOllama(t, "one", "two"))
		time.Sleep(time.Second)
		v.complete(t, "a", "warm", "unlucky")
		r := requestsAt(t, a, "id=unlucky").Requests[0]
		if r.MainDelay != "retry" || r.Attempts != 2 || r.Status != http.StatusOK || len(r.FailedAttempts) != 1 {
			t.Fatalf("got %+v", r)
		}
		if failed := r.FailedAttempts[0]; failed.Backend == r.Backend || failed.Status != http.StatusTooManyRequests || failed.Duration < 500 {
			t.Errorf("the failed attempt is %+v, and the backend %s", failed, r.Backend)
		}
	})
}

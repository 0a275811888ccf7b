package proxy

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/router/fleet"
)

const backgroundRequest = `{"model":"m","input":"hi","background":true}`

// responseIn answers with the response resp_1. One of its items is complete whatever its own status is.
func responseIn(status string) http.HandlerFunc {
	return answers(200, "application/json", `{"id":"resp_1","status":"`+status+`","output":[{"status":"completed"}]}`)
}

// jobEngine queues every request, and reports as many requests as running says.
type jobEngine struct {
	*virtualEngine
	jobs, running atomic.Int64
}

func (f *virtualFleet) addJobEngine(id string) *jobEngine {
	e := new(jobEngine)
	e.virtualEngine = f.start(id, func(w http.ResponseWriter, r *http.Request) {
		e.running.Add(1)
		answers(200, "application/json", fmt.Sprintf(`{"id":"resp_%s%d","status":"queued"}`, id, e.jobs.Add(1)))(w, r)
	})
	e.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "vllm:num_requests_running %d\n", e.running.Load())
	})
	f.register(backend.Config{ID: id})
	return e
}

func (f *virtualFleet) wantReserved(when string, want int) {
	f.Helper()
	synctest.Wait()
	if got := f.ledger.Held(); got != want {
		f.Errorf("%s: %d reservations, want %d", when, got, want)
	}
}

func TestBackgroundResponseIsLoadUntilAnAnswerShowsItsEnd(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for name, c := range map[string]struct {
		method, below string
		answer        http.HandlerFunc
		left          int
	}{
		"running":        {"GET", "", responseIn("in_progress"), 1},
		"completed":      {"GET", "", responseIn("completed"), 0},
		"failed":         {"GET", "", responseIn("failed"), 0},
		"cancelled":      {"POST", "/cancel", responseIn("cancelled"), 0},
		"deleted":        {"DELETE", "", answers(200, "application/json", `{"deleted":true}`), 0},
		"not deleted":    {"DELETE", "", status(405), 1},
		"unknown":        {"GET", "", status(404), 0},
		"unknown path":   {"GET", "/input_items", status(404), 1},
		"streamed":       {"GET", "?stream=true", api.sends(api.whole(), nil), 0},
		"partly resumed": {"GET", "?stream=true", api.sends(api.token, nil), 1},
	} {
		inBothDoors(t, name, func(f *virtualFleet) {
			e := f.add("a", responseIn("queued"))
			f.want(f.ask("/v1/responses", backgroundRequest), 200, "queued")
			f.wantReserved("queued", 1)
			e.answer(c.answer)
			f.request(c.method, "http://gateway/v1/responses/resp_1"+c.below, "")
			f.wantReserved(name, c.left)
			f.pool.Close()
		})
	}
}

func TestBackgroundResponseThatEndsWithItsRequestIsNotHeld(t *testing.T) {
	api := streamAPIs["responses"]
	for name, answer := range map[string]http.HandlerFunc{"body": responseIn("completed"), "stream": api.sends(api.whole(), nil)} {
		inBothDoors(t, name, func(f *virtualFleet) {
			f.add("a", answer)
			f.want(f.ask("/v1/responses", backgroundRequest), 200)
			f.wantReserved("ended", 0)
		})
	}
}

func TestBackgroundStreamIsLoadWhileItsClientStaysAndAfterItLeaves(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for stay, left := range map[time.Duration]int{time.Second: 1, 5 * time.Minute: 0} {
		inBothDoors(t, stay.String(), func(f *virtualFleet) {
			f.add("a", api.sends(api.opening, staysSilent))
			f.http.Timeout = stay
			done := f.begin("/v1/responses", `{"model":"m","background":true,"stream":true,"input":"`+long(1, 40_000)+`"}`)
			time.Sleep(stay - time.Millisecond)
			f.wantReserved("streaming", 1)
			<-done
			f.wantReserved("left", left)
			if speed := f.prefillSpeed("a"); speed.From != fleet.FromDefault || f.blocks.Stats().Tentative != 0 {
				f.Errorf("learned the speed %+v, and left %d tentative locations", speed, f.blocks.Stats().Tentative)
			}
			f.must(f.pool.Remove("a"))
		})
	}
}

func TestBackgroundResponsesFollowTheEnginesMetrics(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		e := f.addJobEngine("a")
		for range 5 {
			f.ask("/v1/responses", backgroundRequest)
		}
		for _, c := range []struct {
			running int64
			wait    time.Duration
			held    int
			bypass  int64
		}{{0, 1900 * time.Millisecond, 5, 0}, {7, 5 * time.Second, 5, 2}, {3, 5 * time.Second, 3, 0}, {3, 3 * time.Minute, 0, 3}} {
			e.running.Store(c.running)
			time.Sleep(c.wait)
			f.wantReserved(fmt.Sprintf("%+v", c), c.held)
			if got := f.facts("a").Bypass(); got != c.bypass {
				f.Errorf("%+v: %d requests bypass the gateway", c, got)
			}
		}
	})
}

func TestPollsKeepABackgroundResponseForAnHourAtMost(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", responseIn("queued"))
		f.ask("/v1/responses", backgroundRequest)
		for range 59 {
			time.Sleep(time.Minute)
			f.request("GET", "http://gateway/v1/responses/resp_1", "")
		}
		f.wantReserved("polled", 1)
		time.Sleep(70 * time.Second)
		f.wantReserved("after an hour", 0)
	})
}

func TestBackgroundResponsesSpreadOverIdleEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *virtualFleet) {
		engines := []*jobEngine{f.addJobEngine("a"), f.addJobEngine("b"), f.addJobEngine("c"), f.addJobEngine("d")}
		for i := range 200 {
			f.ask("/v1/responses", fmt.Sprintf(`{"model":"m","background":true,"instructions":%q,"input":%q}`, long(0, 4000), long(i+1, 2000)))
		}
		for _, e := range engines {
			if e.jobs.Load() > 80 {
				f.Errorf("%s got %d of 200 jobs", e.id, e.jobs.Load())
			}
			e.running.Store(0)
		}
		time.Sleep(10 * time.Second)
		f.wantReserved("idle", 0)
	})
}

func TestWaiterFollowsABackgroundResponseAtOnce(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		e := f.add("a", responseIn("queued"))
		f.ask("/v1/responses", backgroundRequest)
		e.answer(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, saying("")) })
		waiter := f.begin(chatPath, chat("hi"))
		time.Sleep(time.Second)
		f.pool.Get("a").Jobs.End("resp_1", 0)
		if r := <-waiter; r.status != 200 || r.took != time.Second {
			f.Errorf("the waiter got %v, want an answer after a second", r)
		}
	}, withQueue(1))
}

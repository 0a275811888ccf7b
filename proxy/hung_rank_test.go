package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// rankedEngine is a vLLM with two data-parallel ranks. A rank that is not hung makes a step each second for each of its requests.
type rankedEngine struct {
	steps      [2]atomic.Int64
	isHung     [2]atomic.Bool
	answerTime time.Duration
	// stream serves the requests that ask for one.
	stream http.HandlerFunc
}

func (f *virtualFleet) addTwoRanks(id string, answerTime time.Duration) *rankedEngine {
	e := &rankedEngine{answerTime: answerTime}
	server := f.start(id, e.answer)
	server.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		for rank := range e.steps {
			fmt.Fprintf(w, "vllm:num_requests_running{engine=\"%d\"} 0\nvllm:generation_tokens_total{engine=\"%[1]d\"} %d\n", rank, e.steps[rank].Load())
		}
	})
	server.route("/is_paused", http.NotFound)
	f.register(backend.Config{ID: id})
	return e
}

func (e *rankedEngine) answer(w http.ResponseWriter, r *http.Request) {
	if body, _ := io.ReadAll(r.Body); bytes.Contains(body, []byte(`"stream":true`)) {
		e.stream(w, r)
		return
	}
	rank, _ := strconv.Atoi(r.Header.Get("X-Data-Parallel-Rank"))
	for done := time.Duration(0); done < e.answerTime; {
		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Second):
		}
		if !e.isHung[rank].Load() {
			e.steps[rank].Add(1)
			done += time.Second
		}
	}
	answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":"rank %d"},"finish_reason":"stop"}]}`, rank))(w, r)
}

// askEachSecond returns the replies to so many new chats.
func (f *virtualFleet) askEachSecond(n int) []reply {
	replies := make([]reply, n)
	var clients sync.WaitGroup
	for i := range replies {
		clients.Go(func() {
			replies[i] = f.request("POST", "http://gateway"+chatPath, chat(fmt.Sprint(time.Now(), long(i, 3000))))
		})
		time.Sleep(time.Second)
	}
	clients.Wait()
	return replies
}

func TestHungRankHoldsNoRequestAndGetsNoNewOnes(t *testing.T) {
	inVirtualFleet(t, "beside another engine", func(f *virtualFleet) {
		e := f.addTwoRanks("a", 3*time.Second)
		f.addTwoRanks("b", 3*time.Second)
		e.isHung[1].Store(true)
		for _, r := range f.askEachSecond(120) {
			if r.status != 200 || r.took > time.Minute {
				f.Fatal(r)
			}
		}
		if s := f.pool.Get("a").Status(); s.Health != "healthy" || s.Reason != "rank_stalled" {
			f.Errorf("the engine is %s, with the reason %q", s.Health, s.Reason)
		}
		f.must(f.pool.Drain("b"))
		for _, r := range f.askEachSecond(20) {
			f.want(r, 200, "rank 0")
		}
		e.isHung[1].Store(false)
		time.Sleep(time.Minute)
		if s := f.pool.Get("a").Status(); s.Reason != "" {
			f.Errorf("the rank works again, and the reason is %q", s.Reason)
		}
	})
}

func TestRunningStreamHasTheEnginesLimitForAStepOfItsRank(t *testing.T) {
	for pause, want := range map[time.Duration]string{stepLimit - 10*time.Second: "[DONE]", stepLimit + 20*time.Second: "stream_broken"} {
		inVirtualFleet(t, pause.String(), func(f *virtualFleet) {
			api := streamAPIs["chat"]
			e := f.addTwoRanks("a", time.Second)
			time.Sleep(5 * time.Second)
			e.stream = func(w http.ResponseWriter, r *http.Request) {
				rank, _ := strconv.Atoi(r.Header.Get("X-Data-Parallel-Rank"))
				e.isHung[rank].Store(true)
				api.sends(api.token, func(w http.ResponseWriter, _ *http.Request) {
					for began := time.Now(); time.Since(began) < pause; time.Sleep(time.Second) {
						e.steps[1-rank].Add(1)
					}
					io.WriteString(w, api.whole())
				})(w, r)
			}
			begun := f.begin(api.path, api.body("hi"))
			time.Sleep(time.Minute)
			if reason := f.pool.Get("a").Status().Reason; reason != "rank_stalled" {
				f.Errorf("the rank has paused for a minute, and the reason is %q", reason)
			}
			f.want(<-begun, 200, want)
			time.Sleep(time.Minute) // until the engine's handler has ended
		})
	}
}

func TestSlowRanksAndAHungEngineAreNoHungRank(t *testing.T) {
	inVirtualFleet(t, "long unstreamed answers", func(f *virtualFleet) {
		f.addTwoRanks("a", 5*time.Minute)
		for _, r := range f.askEachSecond(4) {
			f.want(r, 200)
		}
	})
	inVirtualFleet(t, "all ranks stand still, as in a direct pause", func(f *virtualFleet) {
		e := f.addTwoRanks("a", 20*time.Second)
		for i := range e.isHung {
			time.AfterFunc(10*time.Second, func() { e.isHung[i].Store(true) })
			time.AfterFunc(3*time.Minute+time.Duration(i)*5*time.Second, func() { e.isHung[i].Store(false) })
		}
		for _, r := range f.askEachSecond(4) {
			f.want(r, 200)
		}
	})
}

package proxy

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

// shrinkingEngine is a vLLM whose metrics have four ranks, however many are left.
type shrinkingEngine struct {
	ranks, refusals atomic.Int64
	named           atomic.Value // the rank of the last request, as a string
}

func (f *virtualFleet) addShrinking(version string, refuse func(text string) http.HandlerFunc) *shrinkingEngine {
	s := new(shrinkingEngine)
	s.ranks.Store(4)
	e := f.start("a", func(w http.ResponseWriter, r *http.Request) {
		s.named.Store(r.Header.Get(dialect.RankHeader))
		if rank, _ := strconv.ParseInt(r.Header.Get(dialect.RankHeader), 10, 64); rank >= s.ranks.Load() {
			s.refusals.Add(1)
			refuse(fmt.Sprintf("data_parallel_rank %d is out of range [0, %d).", rank, s.ranks.Load()))(w, r)
			return
		}
		chatAnswer(w, r)
	})
	e.route("/version", answersJSON(`{"version":"`+version+`"}`))
	e.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		for rank := range 4 {
			fmt.Fprintf(w, "vllm:num_requests_running{engine=\"%d\"} 0\n", rank)
		}
	})
	f.register(backend.Config{ID: "a"})
	return s
}

func badRequest(text string) http.HandlerFunc {
	return answers(400, "application/json", fmt.Sprintf(`{"error":{"message":%q,"code":400}}`, text))
}

func TestRefusedRankIsDropped(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	inStream := func(text string) http.HandlerFunc {
		return api.sends(fmt.Sprintf(api.failure, 400, "BadRequestError", text), nil)
	}
	for name, refuse := range map[string]func(string) http.HandlerFunc{"by status": badRequest, "in a stream": inStream} {
		for _, left := range []int{2, 1} {
			atBothDoors(t, fmt.Sprint(name, ", ranks left: ", left), func(f *virtualFleet) {
				s := f.addShrinking("0.35.0", refuse)
				s.ranks.Store(int64(left))
				failed := f.flood(20, time.Second, "fine", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(i, 4000))) })
				retries := int(f.retries()) // none at the picker's door
				if failed+retries != 1 || retries == 0 && !f.isPicker() || s.refusals.Load() != 1 || f.pool.Get("a").Facts().Ranks() != left {
					f.Errorf("%d requests failed after %d refusals, and the log is\n%s", failed, s.refusals.Load(), f.log)
				}
				s.ranks.Store(4)
				time.Sleep(6 * time.Minute)
				if n := f.pool.Get("a").Facts().Ranks(); n != 4 {
					f.Errorf("%d ranks after it has grown again", n)
				}
			})
		}
	}
}

func (f *virtualFleet) isPicker() bool { return strings.Contains(f.Name(), "/picker/") }

func TestClientGetsTheRefusalOfItsOwnRank(t *testing.T) {
	inVirtualFleet(t, "header", func(f *virtualFleet) {
		s := f.addShrinking("0.35.0", badRequest)
		f.want(f.ask(chatPath, chat("hi"), dialect.RankHeader, "7"), 400, "out of range")
		if n := s.refusals.Load(); n != 1 {
			f.Errorf("sent %d times", n)
		}
	})
}

func TestPickersClientMayRetryARefusedRank(t *testing.T) {
	behindDataPlane(t, "no rank is left", func(f *virtualFleet, _ *dataPlane) {
		f.addShrinking("0.35.0", badRequest).ranks.Store(0)
		f.want(f.ask(chatPath, chat(long(1, 4000))), 502, "Try again")
	})
}

func TestQuotedRefusalDropsNoRank(t *testing.T) {
	inVirtualFleet(t, "an error repeats the request", func(f *virtualFleet) {
		s := f.addShrinking("0.35.0", func(text string) http.HandlerFunc { return badRequest(`invalid input: {"message":"` + text + `"}`) })
		s.ranks.Store(0)
		f.want(f.ask(chatPath, chat(long(1, 4000))), 400)
		if n := f.pool.Get("a").Facts().Ranks(); n != 4 {
			f.Errorf("%d ranks are left", n)
		}
	})
}

func TestVLLMGetsARankForResponsesByItsVersion(t *testing.T) {
	for version, want := range map[string]bool{"0.32.0": false, "0.35.0": true, "0.100.1rc1.dev2": true, "1.0.0": true, "dev": false} {
		inVirtualFleet(t, version, func(f *virtualFleet) {
			s := f.addShrinking(version, badRequest)
			f.want(f.ask("/v1/responses", fmt.Sprintf(`{"model":"m","input":%q}`, long(1, 4000))), 200)
			if named := s.named.Load() != ""; named != want {
				f.Errorf("a rank is named: %t, want %t", named, want)
			}
		})
	}
}

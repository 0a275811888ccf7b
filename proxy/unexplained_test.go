package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/retry"
)

// refusesIf answers 400 in words that the gateway does not know, and serves the other requests within a second.
func refusesIf(refuses func(r *http.Request, body []byte) bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); refuses(r, body) {
			badRequest("not like this")(w, r)
			return
		}
		delayed(time.Second, chatAnswer)(w, r)
	}
}

func refusesWord(word string) http.HandlerFunc {
	return refusesIf(func(_ *http.Request, body []byte) bool { return bytes.Contains(body, []byte(word)) })
}

// floodChats sends n different chats, ten a second, and counts those that fail.
func (f *virtualFleet) floodChats(n int) (failed int) {
	return f.flood(n, 100*time.Millisecond, "fine", func(int) <-chan reply { return f.begin(chatPath, chat(time.Now().String()+long(0, 2000))) })
}

func (f *virtualFleet) foundRefusing() bool {
	return strings.Contains(f.log.String(), "reason=refusing")
}

func TestBackendThatFailsAtOnceGetsFewerRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, code := range []int{307, 400, 403, 409, 422, 500, 501} {
		atBothDoors(t, fmt.Sprint(code), func(f *virtualFleet) {
			bad := f.add("bad", delayed(time.Second, chatAnswer))
			f.add("good", delayed(time.Second, chatAnswer))
			f.beginMany(4, "m") // so that both serve when one of them turns bad
			bad.answer(answers(code, plainJSON, `{"error":"not like this"}`))
			failed := f.floodChats(200)
			if most := map[bool]int{false: 1, true: 20}[f.isPicker()]; failed > most || bad.served.Load() > 30 {
				f.Errorf("%d of 200 requests failed, and the backend got %d", failed, bad.served.Load())
			}
			if code != 500 && (f.breakerOpened() || !f.foundRefusing()) {
				f.Errorf("want the backend avoided, and no breaker:\n%s", f.log)
			}
			bad.answer(chatAnswer)
			time.Sleep(11 * time.Second)
			before := bad.served.Load()
			if failed := f.floodChats(20); failed > 0 || bad.served.Load()-before < 5 {
				f.Errorf("after its repair it got %d of 20 requests, and %d failed", bad.served.Load()-before, failed)
			}
		})
	}
}

func TestRequestMovesPastASecondBackendThatRefuses(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("good", delayed(time.Second, chatAnswer))
		f.begin(chatPath, chat("hi"))
		f.add("bad1", status(400))
		f.add("bad2", status(400))
		if failed := f.floodChats(100); failed > 2 {
			f.Errorf("%d of 100 requests failed", failed)
		}
	})
}

func TestOnlyTheRefusedKindAvoidsABackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "no parser for tools", func(f *virtualFleet) {
		f.add("b", delayed(time.Second, chatAnswer))
		f.begin(chatPath, chat("hi"))
		a := f.add("a", refusesWord("tools"))
		failed := f.flood(100, 100*time.Millisecond, "fine", func(i int) <-chan reply {
			return f.begin(chatPath, strings.Replace(chat(long(i, 2000)), "{", []string{"{", `{"tools":[{"type":"function"}],`}[min(i%4, 1)], 1))
		})
		before := a.served.Load()
		if f.floodChats(20); failed > 1 || !f.foundRefusing() || a.served.Load()-before < 5 {
			f.Errorf("%d failed, and the backend then got %d of 20 plain chats; the log is\n%s", failed, a.served.Load()-before, f.log)
		}
	})
}

func TestRequestsThatFailEverywhereMoveNoOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, bad := range []int{10, 9, 5} { // of ten
		inVirtualFleet(t, fmt.Sprint(bad), func(f *virtualFleet) {
			var sent int64
			engines := []*virtualEngine{f.add("a", refusesWord("wrong")), f.add("b", refusesWord("wrong")), f.add("c", refusesWord("wrong"))}
			failed := f.flood(300, 20*time.Millisecond, "fine", func(i int) <-chan reply {
				return f.begin(chatPath, chat(long(i, 2000)+map[bool]string{true: "wrong"}[i%10 < bad]))
			})
			for _, e := range engines {
				sent += e.served.Load()
			}
			if failed != 30*bad || sent > 300+100 || strings.Contains(f.log.String(), "WARN") {
				f.Errorf("%d requests failed, engines got %d for 300, and the log is\n%s", failed, sent, f.log)
			}
		})
	}
}

func TestSingleClientErrorIsBelieved(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		a, b := f.add("a", refusesWord("wrong")), f.add("b", refusesWord("wrong"))
		f.floodChats(4)
		f.want(f.ask(chatPath, chat("wrong")), 400)
		if n := a.served.Load() + b.served.Load(); n != 5 {
			f.Errorf("engines got %d requests for 5", n)
		}
	})
}

// addRanked adds a host with the ranks 2 and 3 of a group, which refuses all other numbers.
func (f *virtualFleet) addRanked(owner string) (ranked *atomic.Int64) {
	ranked = new(atomic.Int64)
	e := f.start("a", refusesIf(func(r *http.Request, _ []byte) bool {
		rank := r.Header.Get(dialect.RankHeader)
		if rank == "2" || rank == "3" {
			ranked.Add(1)
			return false
		}
		return rank != ""
	}))
	e.owner = owner
	e.route("/version", answersJSON(`{"version":"0.36.0"}`))
	e.route("/metrics", answers(200, "text/plain", "vllm:num_requests_running{engine=\"2\"} 0\nvllm:num_requests_running{engine=\"3\"} 0\n"))
	f.register(backend.Config{ID: "a"})
	return ranked
}

func TestRustFrontendGetsTheRanksOfItsGroup(t *testing.T) {
	atBothDoors(t, "", func(f *virtualFleet) {
		ranked := f.addRanked("vllm-frontend-rs")
		if failed := f.floodChats(10); failed > 0 || ranked.Load() != 10 {
			f.Errorf("%d of 10 requests failed, and %d named a rank", failed, ranked.Load())
		}
	})
}

func TestRankIsTheFirstSuspectOfARefusal(t *testing.T) {
	atBothDoors(t, "", func(f *virtualFleet) {
		f.addRanked("vllm")
		if failed, most := f.floodChats(30), map[bool]int{true: 2}[f.isPicker()]; failed > most || f.retries() > 11 {
			f.Errorf("%d of 30 requests failed, after %v retries; the log is\n%s", failed, f.retries(), f.log)
		}
	})
}

func TestIDIsASuspectOfRefusals(t *testing.T) {
	for text, most := range map[string]int{"X-Request-Id must be a UUID": 0, "not like this": retry.LongStreak - 1} {
		inVirtualFleet(t, text, func(f *virtualFleet) {
			f.add("a", func(w http.ResponseWriter, r *http.Request) {
				if r.Header["X-Request-Id"] != nil {
					badRequest(text)(w, r)
					return
				}
				chatAnswer(w, r)
			})
			if failed := f.floodChats(30); failed != most || f.retries() != 1 {
				f.Errorf("%d of 30 requests failed, after %v retries", failed, f.retries())
			}
		})
	}
}

func TestFailureAtAnOperatorsPathIsNotRepeated(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		a, b := f.add("a", status(500)), f.add("b", status(500))
		f.want(f.ask("/custom", `{"model":"m"}`), 500)
		if n := a.served.Load() + b.served.Load(); n != 1 {
			f.Errorf("it was sent %d times", n)
		}
	}, withCustomPath)
}

func TestRequestWithoutWorkLeavesAnEngineThatFails(t *testing.T) {
	for _, path := range []string{"/v1/messages/count_tokens", "/v1/responses/input_tokens", "/tokenize"} {
		for code, want := range map[int]int64{500: 2, 400: 1} {
			inVirtualFleet(t, fmt.Sprint(path, " ", code), func(f *virtualFleet) {
				a, b, c := f.add("a", status(code)), f.add("b", status(code)), f.add("c", status(code))
				f.want(f.ask(path, chat("hi")), code)
				if n := a.served.Load() + b.served.Load() + c.served.Load(); int64(n) != want {
					f.Errorf("it was sent %d times, want %d", n, want)
				}
			})
		}
	}
}

func TestConversationLeavesARefusingEngineOfAnIdleFleet(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		home := f.add("home", chatAnswer)
		f.ask(chatPath, chat(long(0, 8000)))
		f.add("other", chatAnswer)
		home.answer(status(400))
		failed := f.flood(30, time.Second, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(0, 8000), "fine", long(i, 20))) })
		if failed >= retry.LongStreak {
			f.Errorf("%d of 30 turns failed", failed)
		}
	})
}

func TestEngineIsNotBlamedForItsOnlyClientsMistakes(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		turn := func(conversation int, text string) reply {
			return f.ask(chatPath, chat(long(conversation, 8000), "fine", text))
		}
		f.add("a", refusesWord("wrong"))
		first := f.begin(chatPath, chat(long(0, 8000)))
		f.add("b", refusesWord("wrong"))
		turn(1, "hi")
		<-first
		for i := range 12 {
			f.want(turn(0, fmt.Sprint("wrong", i)), 400)
			f.want(turn(1, fmt.Sprint(i)), 200)
		}
		if f.foundRefusing() {
			f.Errorf("the log is\n%s", f.log)
		}
	})
}

func TestErrorThatFollowsARequestCountsForNoSecondBreaker(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		home := f.add("home", chatAnswer)
		f.ask(chatPath, chat(long(0, 8000)))
		home.answer(status(500))
		other := f.add("other", status(500))
		for i := range 3 {
			f.want(f.ask(chatPath, chat(long(0, 8000), "fine", long(i, 20))), 500)
		}
		if s := f.pool.Get("other").Status(); other.served.Load() != 3 || s.Reason != "" || s.Breaker != "closed" {
			f.Errorf("after %d requests: %+v", other.served.Load(), s)
		}
	})
}

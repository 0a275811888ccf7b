// Minutes of simulated traffic would only be slow under the race detector.

//go:build !race

package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
)

// keepAsking sends eight different chats a second until the test ends, whatever becomes of them.
func (d *diagnosed) keepAsking() { d.keepAskingWith("") }

// keepAskingWith begins each body with further fields.
func (d *diagnosed) keepAskingWith(fields string) {
	d.clients.Go(func() {
		for i := 0; d.ctx.Err() == nil; i++ {
			d.request(http.MethodPost, "http://gateway"+chatPath, "{"+fields+streamAPIs["chat"].body(long(i, 100))[1:])
			time.Sleep(time.Second / 8)
		}
	})
}

// everyThird answers each third request in one way, and the others in another.
func everyThird(third, others http.HandlerFunc) http.HandlerFunc {
	var requests atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1)%3 == 0 {
			third(w, r)
			return
		}
		others(w, r)
	}
}

func TestAFailingEngineIsFoundAgainstItsLike(t *testing.T) {
	longtest.SkipIfShort(t)
	chat := streamAPIs["chat"]
	whole := chat.sends(chat.whole(), nil)
	for name, c := range map[string]struct {
		kind    string
		failure http.HandlerFunc
	}{
		"500":           {finding.EngineErrors, status(500)},
		"502":           {finding.EngineErrors, status(502)},
		"cut":           {finding.CutStreams, chat.sends(chat.token, nil)},
		"empty stream":  {finding.EmptyAnswers, chat.sends(`data: {"choices":[{"delta":{"content":""},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n", nil)},
		"empty message": {finding.EmptyAnswers, answersJSON(`{"choices":[{"message":{"content":""}}],"usage":{"prompt_tokens":9,"completion_tokens":5}}`)},
	} {
		inDiagnosedFleet(t, name+" at one engine", func(d *diagnosed) {
			d.add("a", whole)
			d.add("b", answersJSON(`{"choices":[{"message":{"content":"fine"}}],"usage":{"prompt_tokens":9,"completion_tokens":1}}`))
			d.add("bad", everyThird(c.failure, whole))
			d.keepAsking()
			d.wantOnly(c.kind, "bad", "the other engines of its model 0 of")
		}, roundRobin)
		inDiagnosedFleet(t, name+" at all engines", func(d *diagnosed) {
			d.add("a", everyThird(c.failure, whole))
			d.add("b", everyThird(c.failure, whole))
			d.keepAsking()
			d.wantNone(time.Minute)
		}, roundRobin)
	}
}

func TestEngineThatRepeatsOneTokenIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	normal := answersJSON(`{"choices":[{"message":{"content":"The ships lay in the harbour."}}]}`)
	repeats := api.sends(strings.Repeat(api.token, 40)+api.ending, nil)
	for name, c := range map[string]struct {
		suspect, others http.HandlerFunc
		members         string
		isFound         bool
	}{
		"in streams":               {repeats, normal, "", true},
		"in whole responses":       {answersJSON(`{"choices":[{"text":"` + strings.Repeat("<unk>", 99) + `"}]}`), normal, "", true},
		"all engines, as fakes do": {repeats, repeats, "", false},
		"for some prompts":         {everyThird(repeats, normal), normal, "", false},
		"under ignore_eos":         {repeats, normal, `"ignore_eos":true,`, false},
		"a single token":           {api.sends(api.whole(), nil), normal, "", false},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			d.add("a", c.others)
			d.add("bad", c.suspect)
			d.keepAskingWith(c.members)
			if c.isFound {
				d.wantOnly(finding.RepeatedToken, "bad", "one repeated token")
			} else {
				d.wantNone(time.Minute)
			}
		}, roundRobin)
	}
}

func TestOneCrashIsNoFinding(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "it cuts many streams", func(d *diagnosed) {
		chat := streamAPIs["chat"]
		crashing := d.add("a", chat.sends(chat.token, delayed(time.Second, status(200))))
		for _, done := range d.beginMany(20, "m") {
			<-done
		}
		crashing.answer(chat.sends(chat.whole(), nil))
		d.add("b", chat.sends(chat.whole(), nil))
		d.keepAsking()
		d.wantNone(time.Minute)
	}, roundRobin)
}

// addStartedAt adds an engine whose metrics have that start time, in seconds.
func (d *diagnosed) addStartedAt(id string, start func() int64) {
	d.start(id, chatAnswer).route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "vllm:num_requests_running 1\nprocess_start_time_seconds %d\n", start())
	})
	d.register(backend.Config{ID: id})
}

func TestRepeatedRestartsAreFound(t *testing.T) {
	longtest.SkipIfShort(t)
	crashes := func() int64 { return time.Now().Unix() / 12 * 12 }
	inDiagnosedFleet(t, "one engine crashes", func(d *diagnosed) {
		d.add("a", chatAnswer)
		d.addStartedAt("crashing", crashes)
		d.wantOnly(finding.RepeatedRestarts, "crashing", "3 times")
	})
	inDiagnosedFleet(t, "an operator restarts it", func(d *diagnosed) {
		var start atomic.Int64
		d.addStartedAt("a", func() int64 { return 1000 + start.Load() })
		for range 5 {
			d.must(d.pool.Drain("a"))
			start.Add(60)
			d.must(d.pool.Undrain("a"))
			d.wantNone(time.Minute)
		}
		if n := d.pool.Get("a").Status().Generation; n != 5 {
			d.Errorf("%d restarts were seen, want 5", n)
		}
	})
}

func TestABalancerIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	unstreamed := talk{sessions: 12, turns: 6, document: 4000, unstreamed: true}
	inDiagnosedFleet(t, "by its hits", func(d *diagnosed) {
		// Answers take time, so that both are needed. An idle fleet may avoid the backend that misses, and learn no more of it.
		d.add("a", delayed(time.Second, reporting(0.95)))
		d.add("service", delayed(time.Second, everyThird(reporting(0.95), reporting(0))))
		d.hold(unstreamed)
		d.wantOnly(finding.BalancerBackend, "service", "of the prompts cached", "k8s://")
	})
	inDiagnosedFleet(t, "by its metrics", func(d *diagnosed) {
		var scrapes atomic.Int64
		d.addStartedAt("service", func() int64 { return 1000 * (1 + scrapes.Add(1)%4) })
		time.Sleep(30 * time.Second)
		if found := d.status().Findings; len(found) != 1 || found[0].Kind != finding.BalancerBackend {
			d.Errorf("got %+v", found)
		}
	})
}

func TestAShortContextIsNoFinding(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "beside a long one", func(d *diagnosed) {
		d.addListing("long", `{"id":"m","max_model_len":100000}`, chatAnswer)
		d.addListing("short", `{"id":"m","max_model_len":100}`, func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			answers(400, "application/json", `{"error":{"message":"This model's maximum context length is 100 tokens."}}`)(w, r)
		})
		d.hold(usualTalk)
		d.wantNone(10 * time.Second)
		if len(d.pool.Get("short").Status().Avoided) != 1 || strings.Contains(d.log.String(), "WARN") {
			d.Errorf("want it avoided without a warning:\n%s", d.log)
		}
	}, roundRobin)
}

func TestManyFindingsOfOneKindAreOne(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "six engines don't cache", func(d *diagnosed) {
		for i := range 6 {
			d.addCachingOff(fmt.Sprint("e", i), reporting(0))
		}
		d.hold(talk{sessions: 6, turns: 1, document: 400, unstreamed: true})
		time.Sleep(3 * diagnoseEvery)
		found := d.status().Findings
		if len(found) != 1 || len(found[0].Backends) != 6 || !strings.Contains(found[0].Problem, "5 more backends have the same finding: e1, e2, e3 and others.") {
			d.Errorf("got %+v", found)
		}
		if !strings.Contains(d.get("/metrics"), `kvca_findings{kind="prefix_caching_off"} 6`) || strings.Count(d.log.String(), "msg=finding ") != 1 {
			d.Errorf("want 6 in the metric, and one line in the log:\n%s", d.log)
		}
	}, roundRobin)
}

func TestMisspelledGroupIsFoundAtTheShareZero(t *testing.T) {
	inDiagnosedFleet(t, "nxet for next", func(d *diagnosed) {
		d.add("old", chatAnswer)
		if found := d.status().Findings; len(found) > 0 {
			d.Errorf("a share of 0 without its trial gives %+v", found)
		}
		d.start("new", chatAnswer)
		d.register(backend.Config{ID: "new", Group: "nxet"})
		d.wantOnly(finding.EmptyGroup, "", "next")
		if cost := d.status().Findings[0].Cost; !strings.Contains(cost, "nxet") {
			d.Errorf("the cost is %q, want the group that gets ordinary traffic", cost)
		}
	}, withShare(0))
}

func TestTrialUnderAnotherModelNameIsFound(t *testing.T) {
	inDiagnosedFleet(t, "the new engine is named for its path", func(d *diagnosed) {
		d.start("new", chatAnswer)
		d.register(backend.Config{ID: "new", Group: "next", Models: []string{"/models/v2"}})
		d.wantNone(diagnoseEvery) // there is nothing to compare it with
		d.add("old", chatAnswer)
		d.wantOnly(finding.GroupModelDiffers, "/models/v2", "next")
		d.setShare(100) // the trial is over, and its old engines are gone
		d.wantNone(diagnoseEvery)
		d.setShare(10)
		d.start("both", chatAnswer)
		d.register(backend.Config{ID: "both", Group: "next", Models: []string{"m", "/models/v2"}})
		d.wantNone(diagnoseEvery)
	}, withShare(0))
}

func TestGroupsAreShownSideBySide(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "both engines of a trial fail", func(d *diagnosed) {
		whole := streamAPIs["chat"].sends(streamAPIs["chat"].whole(), nil)
		d.add("old", whole)
		d.wantOnly(finding.EmptyGroup, "", "next")
		for _, id := range []string{"new-1", "new-2"} {
			d.start(id, everyThird(status(500), whole))
			d.register(backend.Config{ID: id, Group: "next"})
		}
		d.keepAsking()
		time.Sleep(time.Minute)
		s := d.status()
		if len(s.Findings) != 2 || len(s.Groups) != 2 {
			d.Fatalf("findings %+v, groups %+v", s.Findings, s.Groups)
		}
		rest, next := s.Groups[0], s.Groups[1]
		if !rest.Rest || rest.SharePercent != 20 || rest.LastMinute.Errors != 0 || rest.LastMinute.TTFT == nil ||
			next.Rest || next.SharePercent != 80 || next.Eligible != 2 || next.LastMinute.Errors < next.LastMinute.Answers/3 {
			d.Errorf("got %+v", s.Groups)
		}
		for _, line := range []string{`kvca_group_share_ratio{group="next",model="m"} 0.8`, `kvca_group_errors_total{group="(none)",model="m"} 0`, `kvca_group_errors_total{group="next",model="m"} 1`} {
			if !strings.Contains(d.get("/metrics"), line) {
				d.Errorf("the metrics lack %s", line)
			}
		}
	}, roundRobin, withShare(80))
}

func TestAnEngineThatWasShortOfRoomIsNeitherABalancerNorSlow(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		options []rigOption
	}{
		"it misses":         {delayed(time.Second, everyThird(reporting(0.95), reporting(0))), nil},
		"its requests wait": {delayed(5*time.Second, reporting(0.95)), []rigOption{roundRobin}},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			addFullFor := func(id string, full time.Duration, answer http.HandlerFunc) {
				began := time.Now()
				d.start(id, answer).route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
					usage := 0.1
					if time.Since(began) < full {
						usage = 0.95
					}
					fmt.Fprintf(w, "vllm:num_requests_running 1\nvllm:kv_cache_usage_perc %v\nvllm:generation_tokens_total %d\n", usage, time.Now().Unix())
				})
				d.register(backend.Config{ID: id})
			}
			addFullFor("roomy", 0, delayed(time.Second, reporting(0.95)))
			addFullFor("full", 40*time.Second, c.answer)
			d.hold(talk{sessions: 6, turns: 6, document: 4000, unstreamed: true})
			blamed := func(watch time.Duration) *finding.Finding {
				for end := time.Now().Add(watch); time.Now().Before(end); time.Sleep(2 * time.Second) {
					for _, f := range d.status().Findings {
						if f.Kind != finding.Thrashing {
							return &f
						}
					}
				}
				return nil
			}
			if f := blamed(95 * time.Second); f != nil {
				d.Fatalf("within a minute of its full cache: %+v", f)
			}
			if blamed(2*time.Minute) == nil {
				d.Error("a cache that has long had room still excuses it")
			}
		}, c.options...)
	}
}

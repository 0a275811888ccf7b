package benchmark

import (
	"context"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
)

func TestCheckSaysWhatAnEngineLacks(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*fakeEngine)
		notes    []string
		hitsFrom string
	}{
		"nothing":        {func(*fakeEngine) {}, nil, fromCounters},
		"default vLLM":   {func(e *fakeEngine) { e.noCachedTokens = true }, []string{"lacks cached tokens"}, fromCounters},
		"llama.cpp":      {func(e *fakeEngine) { e.noMetrics, e.ignoresSalt = true, true }, []string{"lacks metrics", "ignores cache_salt"}, fromAnswers},
		"default SGLang": {func(e *fakeEngine) { e.noMetrics, e.noCachedTokens = true, true }, []string{"lacks metrics", "lacks cached tokens"}, ""},
		"no cache":       {func(e *fakeEngine) { e.noCache = true }, []string{"lacks a cache"}, fromCounters},
	} {
		inWorld(t, func(t *testing.T, w *world) {
			c.change(&w.fakes[1])
			w.Sessions = 2
			r := w.run(t)
			if e := r.Engines[1]; !slices.EqualFunc(e.Notes, c.notes, strings.Contains) || e.RepeatHits == w.fakes[1].noCache {
				t.Errorf("%s: %+v", name, e)
			}
			if r.HitsFrom != c.hitsFrom || (r.Sides[0].HitRate == nil) != (c.hitsFrom == "") || warns(r, "unnoticed") != w.fakes[1].noMetrics {
				t.Errorf("%s: %s", name, r.Text())
			}
			if want := "kvca plan --backends 2 --prefill-speed 200 --decode-speed 10.0 FILE\n"; !strings.HasSuffix(r.Text(), want) {
				t.Errorf("%s: %s", name, r.PlanFlags)
			}
		})
	}
}

func TestSidesAlternateWithTheSameLengthsAndFreshText(t *testing.T) {
	for _, workload := range Workloads() {
		inWorld(t, func(t *testing.T, w *world) {
			var order []int
			var lengths [2][roundCount][]int
			users := make(map[string]*tally)
			for side := range w.Sides {
				w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
					now, system := w.playing.Load(), c.Messages[0].Content
					if users[system] != nil && users[system] != now {
						t.Errorf("%s: %s repeats an earlier text", workload, now.progress())
					}
					users[system] = now
					order = append(order, side)
					lengths[side][now.round] = append(lengths[side][now.round], len(c.Messages[len(c.Messages)-1].Content), c.MaxTokens)
					return w.roundRobin(ctx, c)
				})
			}
			w.Workload, w.Sessions = workload, 1
			w.run(t)
			if order = slices.Compact(order); !slices.Equal(order, []int{0, 1, 0, 1, 0, 1}) {
				t.Errorf("%s: sides came in the order %v", workload, order)
			}
			for round := range roundCount {
				if ours, theirs := lengths[0][round][:10], lengths[1][round][:10]; !slices.Equal(ours, theirs) {
					t.Errorf("%s: lengths %v and %v", workload, ours, theirs)
				}
			}
		})
	}
}

func TestEachWorkloadFitsTheEnginesWithoutFalseAlarms(t *testing.T) {
	for _, workload := range Workloads() {
		inWorld(t, func(t *testing.T, w *world) {
			w.Workload = workload
			r := w.run(t)
			counted := w.fakes[0].reading.Plus(w.fakes[1].reading.Counters)
			hitRate := (*r.Sides[0].HitRate + *r.Sides[1].HitRate) / 2
			if len(r.Warnings) != 1 || !warns(r, "shrunk") || math.Abs(hitRate-counted.Hits/counted.Queries) > 0.01 {
				t.Errorf("engines counted %+v: %s", counted, r.Text())
			}
		})
	}
}

func TestFailedAndUnfinishedRequestsCountAgainstTheirSide(t *testing.T) {
	for warning, fail := range map[string]handler{
		"status 503: no room for [key]": func(context.Context, chat) (*http.Response, error) { return refuse(503, "no room\nfor sk-0123456") },
		"were unfinished": func(ctx context.Context, _ chat) (*http.Response, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		},
	} {
		for side, want := range []string{worse, better} {
			inWorld(t, func(t *testing.T, w *world) {
				var requests atomic.Int64
				w.Secrets = []string{"", "sk-0123456789"}
				w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
					if requests.Add(1)%4 == 0 {
						return fail(ctx, c)
					}
					return w.roundRobin(ctx, c)
				})
				if r := w.run(t); r.Verdict != want || r.Sides[side].Failed != int(requests.Load()/4) || !warns(r, warning) {
					t.Errorf("want %s and %q: %s", want, warning, r.Text())
				}
			})
		}
	}
}

func TestWarningsOfAnUnfairComparison(t *testing.T) {
	var foreign sync.WaitGroup
	for warning, arrange := range map[string]func(*world){
		"other reaches other engines": func(w *world) {
			engines := []*fakeEngine{&w.fakes[0], &w.fakes[1], new(fakeEngine)}
			var requests atomic.Int64
			w.setSide(1, func(ctx context.Context, c chat) (*http.Response, error) {
				return engines[requests.Add(1)%3].serve(ctx, c)
			})
		},
		"other sent nothing to e1": func(w *world) { w.setSide(1, w.fakes[0].serve) },
		"foreign traffic": func(w *world) {
			foreign.Go(func() {
				time.Sleep(time.Minute)
				for range 50 {
					w.newClient(w.Engines[0].Endpoint).Ask(context.Background(), probeTurn(500, 1))
				}
			})
		},
	} {
		inWorld(t, func(t *testing.T, w *world) {
			w.Sessions = 2
			arrange(w)
			r := w.run(t)
			if !warns(r, warning) {
				t.Errorf("want %q: %q", warning, r.Warnings)
			}
			differ := warning != "foreign traffic"
			if (r.Change == nil) != differ || strings.Contains(r.Text(), "different engines") != differ {
				t.Errorf("%s: want a comparison only on the same engines: %s", warning, r.Text())
			}
			foreign.Wait()
		})
	}
}

func TestLateTimersWarnOfALackOfCPU(t *testing.T) {
	var s sums
	var list warningList
	s.lag.Add(2 * toleratedLag)
	warnOfLag(&list, new(sums), &s)
	if len(list) != 1 || !strings.Contains(list[0], "lacked CPU") {
		t.Error(list)
	}
}

func TestInterruptCancelsRequestsAndReportsWholeRounds(t *testing.T) {
	for after, rounds := range map[time.Duration]int{30 * time.Second: 0, 4 * time.Minute: 2} {
		inWorld(t, func(t *testing.T, w *world) {
			ctx, interrupt := context.WithCancel(t.Context())
			time.AfterFunc(after, interrupt)
			began := time.Now()
			r, err := w.Run(ctx)
			if err != nil || time.Since(began) > after+time.Second {
				t.Fatalf("after %v: %v", time.Since(began), err)
			}
			if !r.Interrupted || len(r.RoundRatios) != rounds || r.Sides[0].Requests == 0 || strings.Contains(r.Text(), "NaN") || len(r.Warnings) != 2 {
				t.Error(r.Text())
			}
		})
	}
}

func TestIgnoreEOSIsLeftOutOnBothSidesIfOneRefusesIt(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		strict := handler(func(ctx context.Context, c chat) (*http.Response, error) {
			if c.IgnoreEOS {
				return refuse(http.StatusBadRequest, "unknown member")
			}
			return w.roundRobin(ctx, c)
		})
		w.Sessions = 2
		w.setSide(0, strict)
		w.Sides[1] = strict.endpoint("other")
		if r := w.run(t); r.Sides[0].Failed+r.Sides[1].Failed > 0 {
			t.Error(r.Text())
		}
	})
}

func TestTooShortADurationIsAnError(t *testing.T) {
	for _, duration := range []time.Duration{5 * time.Second, 30 * time.Second} {
		inWorld(t, func(t *testing.T, w *world) {
			w.Duration = duration
			if _, err := w.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "longer --duration") {
				t.Errorf("%v: %v", duration, err)
			}
		})
	}
}

func TestOutageEndsTheRunWithoutAVerdict(t *testing.T) {
	for want, later := range map[string]backend.Status{"e1 is unhealthy": {Health: "unhealthy"}, "e1 has restarted": {Generation: 1}, "status 502": {}} {
		inWorld(t, func(t *testing.T, w *world) {
			isLate := func() bool { return w.playing.Load().round >= 3 }
			var failures atomic.Int64
			w.Sessions = 2
			w.Engines[1].Outage = func() string {
				if isLate() {
					return outageBetween(backend.Status{}, later)
				}
				return ""
			}
			w.setSide(1, func(ctx context.Context, c chat) (*http.Response, error) {
				if isLate() {
					return refuse(min(500+int(failures.Add(1)), 502), "down") // the first error is not the commonest
				}
				c.slowdown = 3
				return w.roundRobin(ctx, c)
			})
			if r := w.run(t); r.Verdict != undecided || r.Change != nil || len(r.RoundRatios) != 3 || !strings.Contains(r.Warnings[0], want) {
				t.Errorf("want %q: %s", want, r.Text())
			}
		})
	}
}

func TestLoadIsSizedByTheCachesUnlessItIsGiven(t *testing.T) {
	for want, c := range map[string]struct{ cache, prompt, answer int }{
		"30 agents at once, with prompts of about 16000 tokens, answers of 150": {400_000, 0, 0},
		"16 agents at once": {0, 0, 0},
		"96 agents at once, with prompts of about 5000 tokens, answers of 700": {400_000, 5000, 700},
		"want at most": {400_000, 99_000, 0},
	} {
		b := Benchmark{Workload: "agents", PromptTokens: c.prompt, AnswerTokens: c.answer}
		w, err := b.sizeWorkload(fleet{engines: 2, ranks: 1, cacheTokens: c.cache, contextTokens: 100_000, prefillSpeed: 1e6, decodeSpeed: 100}, time.Minute)
		if err != nil {
			w = &workload{description: err.Error()}
		}
		if !strings.Contains(w.description, want) {
			t.Errorf("got %q, want %q", w.description, want)
		}
	}
}

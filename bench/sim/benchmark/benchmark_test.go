package benchmark

import (
	"context"
	"errors"
	"fmt"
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

func TestCheckReportsWhatAnEngineLacks(t *testing.T) {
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
			if r.HitsFrom != c.hitsFrom || (r.Sides[0].HitRate == nil) != (c.hitsFrom == "") || warns(r, "no token counters") != w.fakes[1].noMetrics {
				t.Errorf("%s: %s", name, r.Text())
			}
			if want := "kvca plan --backends 2 --prefill-speed 200 --decode-speed 10.0 --batch-speeds 4=7.69 --cache-tokens 3000 FILE\n"; !strings.HasSuffix(r.Text(), want) {
				t.Errorf("%s: %s", name, r.PlanFlags)
			}
		})
	}
}

func TestSidesAlternateWithTheSameWorkAndFreshText(t *testing.T) {
	for _, workload := range Workloads() {
		inWorld(t, func(t *testing.T, w *world) {
			var mu sync.Mutex
			var order []int
			var work [2][maxRounds][]string
			users := make(map[string]*tally)
			for side := range w.Sides {
				w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
					mu.Lock()
					defer mu.Unlock()
					now, system := w.playing.Load(), c.Messages[0].Content
					if users[system] != nil && users[system] != now {
						t.Errorf("%s: %s repeats an earlier text", workload, now.progress())
					}
					users[system] = now
					order = append(order, side)
					request := fmt.Sprint(len(c.Messages), len(c.Messages[len(c.Messages)-1].Content), c.MaxTokens, c.Tier)
					work[side][now.round] = append(work[side][now.round], request)
					c.slowdown = 0.3 * float64(side)
					return w.roundRobin(ctx, c)
				})
			}
			w.Workload = workload
			rounds := len(w.run(t).RoundRatios)
			// The side that ends a round begins the next.
			if order = slices.Compact(order); rounds < minRounds || order[0] != 0 || len(order) > rounds+2 {
				t.Errorf("%s: in %d rounds, sides came in the order %v", workload, rounds, order)
			}
			for round := range rounds {
				if ours, theirs := slices.Sorted(slices.Values(work[0][round])), slices.Sorted(slices.Values(work[1][round])); !slices.Equal(ours, theirs) {
					t.Errorf("%s: requests %q and %q", workload, ours, theirs)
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
			if slices.ContainsFunc(r.Warnings, func(text string) bool { return !strings.Contains(text, "was reduced") }) || math.Abs(hitRate-counted.Hits/counted.Queries) > 0.01 {
				t.Errorf("engines counted %+v: %s", counted, r.Text())
			}
		})
	}
}

func TestFailedRequestsCountAgainstTheirSide(t *testing.T) {
	const warning = "status 503: no room for [key]"
	for side, want := range []string{worse, better} {
		inWorld(t, func(t *testing.T, w *world) {
			var requests atomic.Int64
			w.Secrets = []string{"", "sk-0123456789"}
			w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
				if requests.Add(1)%4 == 0 {
					return refuse(503, "no room\nfor sk-0123456")
				}
				return w.roundRobin(ctx, c)
			})
			if r := w.run(t); r.Verdict != want || r.Sides[side].Failed != int(requests.Load()/4) || !warns(r, warning) {
				t.Errorf("want %s and %q: %s", want, warning, r.Text())
			}
		})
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
		"other traffic": func(w *world) {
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
			differ := warning != "other traffic"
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
	if len(list) != 1 || !strings.Contains(list[0], "did not get enough CPU") {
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

func TestIgnoreEOSIsOmittedOnBothSidesIfOneRejectsIt(t *testing.T) {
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

func TestTooShortDurationFailsBeforeAnyLoadAndSuggestsALongerOne(t *testing.T) {
	for _, l := range []Load{{Workload: "agents"}, {Workload: "agents", Sessions: 10, PromptTokens: 300}, {Workload: tooManyAgents}, {Workload: chatsAndBatch}} {
		inWorld(t, func(t *testing.T, w *world) {
			w.Load, w.Duration = l, 40*time.Second
			_, err := w.Run(t.Context())
			if err == nil || w.playing.Load() != nil {
				t.Fatalf("%+v: %v", l, err)
			}
			w.Duration = advisedDuration(t, err.Error())
			if r := w.run(t); len(r.RoundRatios) < minRounds {
				t.Errorf("%v: %s", err, r.Text())
			}
		})
	}
}

func TestCheckEndsAfterHalfOfTheDuration(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.Duration = MinDuration
		if _, err := w.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "longer --duration") {
			t.Error(err)
		}
	})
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
				c.slowdown = 0.3
				return w.roundRobin(ctx, c)
			})
			if r := w.run(t); r.Verdict != undecided || r.Change != nil || len(r.RoundRatios) != 3 || !strings.Contains(r.Warnings[0], want) {
				t.Errorf("want %q: %s", want, r.Text())
			}
		})
	}
}

func TestResponsesOfUnequalLengthGetNoVerdict(t *testing.T) {
	for _, shortened := range [][]int{{0}, {1}, {0, 1}} {
		inWorld(t, func(t *testing.T, w *world) {
			for _, side := range shortened {
				w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
					c.MaxTokens = c.MaxTokens * 8 / 10
					return w.roundRobin(ctx, c)
				})
			}
			r, differ := w.run(t), len(shortened) == 1
			if r.Verdict != undecided || (r.Change == nil) != differ || strings.Contains(r.verdictText(), "pass ignore_eos") != differ {
				t.Errorf("sides %v: %s", shortened, r.Text())
			}
		})
	}
}

func TestDurationEndsARoundThatHangs(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.setSide(1, func(ctx context.Context, c chat) (*http.Response, error) {
			if w.playing.Load().round < 2 {
				return w.roundRobin(ctx, c)
			}
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if r := w.run(t); len(r.RoundRatios) != 2 || r.Interrupted || r.Sides[1].Failed > 0 || !warns(r, "left out of the verdict. Through other") || !warns(r, "--duration 22m") {
			t.Error(r.Text())
		}
	})
}

// KVCA's side keeps the batch on one of the two engines, and the chats on the other.
func TestVerdictIsOnTheChatsAndTheBatchIsReportedSeparately(t *testing.T) {
	for want, shedsBatch := range map[string]bool{better: false, undecided: true} {
		inWorld(t, func(t *testing.T, w *world) {
			var texts atomic.Int64
			w.Workload = chatsAndBatch
			w.setSide(0, func(ctx context.Context, c chat) (*http.Response, error) {
				if c.Tier != "flex" {
					return w.fakes[0].serve(ctx, c)
				}
				if texts.Add(1)%10 == 0 && shedsBatch {
					return refuse(http.StatusTooManyRequests, "full")
				}
				return w.fakes[1].serve(ctx, c)
			})
			r := w.run(t)
			ours, theirs := *r.Sides[0].Batch.PromptRate, *r.Sides[1].Batch.PromptRate
			if r.Verdict != want || ours < 190 || ours > 200 || theirs < 380 || theirs > 400 || !strings.Contains(r.Text(), "throughput") {
				t.Errorf("want %s: %s", want, r.Text())
			}
		})
	}
}

func TestOnlyTheBatchSendsItsHeaderOnBothSides(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		var wrong atomic.Int64
		w.Workload = chatsAndBatch
		for side := range w.Sides {
			w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
				if (c.header.Get("X-Workload") == "batch") != (c.Tier == "flex") {
					wrong.Add(1)
				}
				return w.roundRobin(ctx, c)
			})
		}
		w.run(t)
		if wrong.Load() > 0 {
			t.Errorf("header and body disagree in %d requests", wrong.Load())
		}
	})
}

func TestProgressCountsTheBatch(t *testing.T) {
	played := tally{side: "kvca", batch: sums{answered: 7, failed: 24}}
	if got, want := played.progress(), "round 1, kvca: 0 responses, mean -, 0 failed; batch: 7 responses, 24 failed"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOutageEndsARoundAtOnceAndLeavesTheBatchWithoutATime(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		crash := time.Now().Add(time.Minute)
		w.Workload = chatsAndBatch
		w.Engines[1].Outage = func() string {
			if time.Now().After(crash) {
				return "is unhealthy"
			}
			return ""
		}
		r := w.run(t)
		ours := r.Sides[0]
		if time.Since(crash) > 2*time.Second || !warns(r, "e1 is unhealthy") || r.Interrupted || ours.failedShare() > 0 {
			t.Errorf("%v after the crash: %q", time.Since(crash), r.Warnings)
		}
		if ours.Batch.PromptRate == nil || ours.Batch.Elapsed != nil {
			t.Errorf("want a rate, and no time for all: %s", r.sidesText())
		}
	})
}

// logFunc is a log that calls a function with each text.
type logFunc func(text string)

func (f logFunc) Write(text []byte) (int, error) {
	f(string(text))
	return len(text), nil
}

func TestInterruptEndsTheSizingOfTheLoad(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		w.Log = logFunc(func(text string) {
			if strings.HasPrefix(text, "ENGINE") {
				interrupt()
			}
		})
		if _, err := w.Run(ctx); !errors.Is(err, context.Canceled) || w.Progress() != "sizing the load" {
			t.Errorf("%v, at %q", err, w.Progress())
		}
	})
}

func TestReportShowsHowToServeWithTheSameSettings(t *testing.T) {
	for want, r := range map[string]Report{
		"kvca serve --config try.yaml\n": {Setup: Setup{Config: "try.yaml"}},
		"docs/production.md":             {Nodes: 3},
	} {
		if !strings.Contains(r.Text(), want) {
			t.Errorf("the report lacks %q", want)
		}
	}
}

func TestWarningsCountOneRoundInTheSingular(t *testing.T) {
	b := Benchmark{}
	for want, interrupted := range map[string]bool{"after 1 round.": true, "only 1 round.": false} {
		r := &Report{Interrupted: interrupted, RoundRatios: []float64{1}}
		r.Warnings = b.warnings(r, new(workload), []round{{{complete: true}, {complete: true}}})
		if !warns(r, want) {
			t.Errorf("want %q: %q", want, r.Warnings)
		}
	}
}

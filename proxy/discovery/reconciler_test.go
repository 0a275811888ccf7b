package discovery

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/proxy/backend"
)

func TestWhatIsFoundIsAddedOnce(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.want(t, "add a, add b")
		k.sources[0].say("a", "b", "c")
		k.want(t, "add c")
		advanceTime(time.Hour)
		k.want(t, "")
	})
}

func TestWhatVanishesIsDrainedAndRemovedWhenItsRequestsHaveEnded(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.setActive("b", 2)
		k.pool.happened()
		k.sources[0].say("a")
		k.want(t, "drain b")
		advanceTime(20 * time.Second)
		k.want(t, "")
		k.pool.setActive("b", 0)
		advanceTime(2 * time.Second)
		k.want(t, "remove b")
	})
}

func TestRequestsThatDoNotEndAreWaitedForUntilTheDrainTimeout(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.setActive("b", 1)
		k.pool.happened()
		k.sources[0].say("a")
		advanceTime(defaultDrainTimeout - 2*time.Second)
		k.want(t, "drain b")
		advanceTime(4 * time.Second)
		k.want(t, "remove b")
	})
}

func TestWhatReturnsInTimeIsUndrained(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.setActive("b", 1)
		k.pool.happened()
		k.sources[0].say("a")
		advanceTime(5 * time.Second)
		k.sources[0].say("a", "b")
		k.want(t, "drain b, undrain b")
		advanceTime(time.Hour)
		k.want(t, "")
	})
}

func TestWhatDrainsIsKeptWhileItIsNamed(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "new!")
		k.want(t, "add a")
		k.sources[0].say("a!", "new")
		k.want(t, "add new, drain a")
		advanceTime(time.Hour)
		k.want(t, "")
		k.pool.Undrain("a") // by mistake: it is not ready
		advanceTime(2 * time.Second)
		k.want(t, "undrain a, drain a")
		k.sources[0].say("a", "new")
		k.want(t, "undrain a")
	})
}

func TestTheOperatorsDrainIsNotEnded(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.Drain("b")
		k.pool.setActive("b", 1)
		k.pool.happened()
		k.sources[0].say("a")
		advanceTime(5 * time.Second)
		k.sources[0].say("a", "b")
		advanceTime(time.Minute)
		k.want(t, "")
	})
}

func TestWhatTheOperatorRemovesStaysAwayUntilItVanishesAndReturns(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.Remove("b")
		k.pool.happened()
		k.sources[0].say("a", "b", "c")
		advanceTime(time.Minute)
		k.want(t, "add c")
		k.sources[0].say("a", "c")
		k.sources[0].say("a", "b", "c")
		k.want(t, "add b")
	})
}

func TestBackendsOfOthersAreNotTouched(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		if err := k.pool.Add(config("mine")); err != nil {
			t.Fatal(err)
		}
		k.pool.happened()
		k.sources[0].say("mine", "a")
		k.want(t, "add a")
		k.sources[0].say("mine!", "a")
		k.sources[0].say("a")
		advanceTime(time.Hour)
		k.want(t, "")
		if n := k.logs.count("duplicate backend id"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, k.logs)
		}
	})
}

func TestOfTwoSourcesTheFirstCounts(t *testing.T) {
	inReconciler(t, 2, func(t *testing.T, k *runningReconciler) {
		k.sources[1].say("a", "b")
		k.want(t, "add a, add b")
		k.sources[0].say("b!", "c")
		k.want(t, "add c, drain b")
		k.sources[0].say("c", "d")
		k.want(t, "undrain b, add d")
		k.sources[0].say("b", "c", "d")
		k.sources[0].say("b", "c", "d", "e")
		k.want(t, "add e")
		if n := k.logs.count("duplicate backend id"); n != 2 { // it began twice
			t.Errorf("%d warnings, want 2:\n%s", n, k.logs)
		}
		if !strings.Contains(k.logs.String(), "taken_by=source-0") {
			t.Errorf("who has it is not named:\n%s", k.logs)
		}
	})
}

func TestAnEmptyAnswerCountsOnceItHasStood(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.happened()
		k.sources[0].say()
		advanceTime(20 * time.Second)
		k.sources[0].say("a", "b") // a hiccup
		advanceTime(time.Minute)
		k.want(t, "")
		k.sources[0].say()
		advanceTime(20 * time.Second)
		k.sources[0].say()
		advanceTime(9 * time.Second)
		k.want(t, "")
		advanceTime(4 * time.Second)
		k.want(t, "drain a, drain b, remove a, remove b")
	})
}

func TestSourceThatBecomesEmptyIsWarnedOf(t *testing.T) {
	inReconciler(t, 2, func(t *testing.T, k *runningReconciler) {
		const gone, back = "level=WARN msg=\"discovery source is empty", "level=INFO msg=\"discovery source recovered"
		k.sources[0].say()
		k.sources[0].say("a", "b", "c")
		k.sources[1].say("c")
		if k.logs.count(gone) != 0 {
			t.Errorf("a source that never had any is warned of:\n%s", k.logs)
		}
		k.sources[0].say()
		k.sources[0].say()
		if k.logs.count(gone) != 1 || k.logs.count("source=source-0 backends=2 drained_in=30s") != 1 || k.logs.count(back) != 0 {
			t.Errorf("want one warning with what goes:\n%s", k.logs)
		}
		k.sources[0].say("a")
		k.sources[0].say("a", "b")
		if k.logs.count(back) != 1 {
			t.Errorf("want one line for what is back:\n%s", k.logs)
		}
		k.sources[0].say()
		advanceTime(emptyGrace + 2*time.Second)
		k.sources[0].say("a")
		if k.logs.count(gone) != 2 || k.logs.count(back) != 1 {
			t.Errorf("want a second warning and no word of being in time:\n%s", k.logs)
		}
	})
}

func TestSourceNearItsBoundIsWarnedOfOnce(t *testing.T) {
	l := new(logs)
	p := newSourceStatus("file:x", Options{Logger: l.logger()})
	for _, n := range []int{3000, 3300, 4000, 3200, 3300} {
		p.reportIfChanged(make([]backend.Config, n), func([]backend.Config) {})
	}
	if n := l.count("near its limit of backends"); n != 2 {
		t.Errorf("%d warnings, want 2:\n%s", n, l)
	}
}

func TestChangesAreMadeInPlaceAndOtherEnginesStartAnew(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		c := config("a")
		say := func() { k.sources[0].sets <- []backend.Config{c} }
		say()
		k.want(t, "add a")
		c.Weight, c.Zone, c.Models, c.CacheTokens = 2, "z", []string{"m"}, 100
		say()
		k.want(t, "change a")
		c.Instance = "another pod"
		say()
		k.want(t, "remove a, add a")
		c.URL = "http://elsewhere:80"
		say()
		k.want(t, "remove a, add a")
		if got := k.pool.configs["a"]; got.URL != c.URL || got.Weight != 2 {
			t.Errorf("the pool has %+v", got)
		}
		say()
		advanceTime(time.Minute)
		k.want(t, "")
	})
}

func TestWhatThePoolRefusesIsTriedAgain(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.pool.refuse["a"] = true
		k.sources[0].say("a", "b")
		k.want(t, "add b")
		k.pool.mu.Lock()
		k.pool.refuse["a"] = false
		k.pool.mu.Unlock()
		advanceTime(retryAfter + 2*time.Second)
		k.want(t, "add a")
		if n := k.logs.count("pool refused a change"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, k.logs)
		}
	})
}

func TestReadyIsWhenEachSourceHasAnsweredOrLateEnough(t *testing.T) {
	inReconciler(t, 2, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a")
		if k.Ready() {
			t.Error("ready before the second source has answered")
		}
		k.sources[1].say()
		if !k.Ready() {
			t.Error("not ready though each source has answered")
		}
	})
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		advanceTime(readyAfter - time.Millisecond)
		if k.Ready() {
			t.Error("ready too soon")
		}
		advanceTime(2 * time.Millisecond)
		if !k.Ready() {
			t.Error("not ready though it was waited for")
		}
	})
}

func TestMetricsSayWhatEachSourceFinds(t *testing.T) {
	reg := prometheus.NewRegistry()
	s := mustParse(t, "dns://fleet:80", Options{}).(*dnsSource)
	s.recordFailure(errFake)
	s.recordFailure(errFake)
	k := NewReconciler(newPool(), []Source{s, s}, nil, reg)
	k.handleAnswer(0, []backend.Config{config("a"), config("b!")})
	want := `
# HELP kvca_discovery_backends Backends that the source lists, including draining ones.
# TYPE kvca_discovery_backends gauge
kvca_discovery_backends{source="dns://fleet:80"} 2
# HELP kvca_discovery_errors_total Failed lookups and unusable answers of the source.
# TYPE kvca_discovery_errors_total counter
kvca_discovery_errors_total{source="dns://fleet:80"} 2
# HELP kvca_discovery_last_success_seconds When the source last answered, in seconds since 1970; 0 for never.
# TYPE kvca_discovery_last_success_seconds gauge
kvca_discovery_last_success_seconds{source="dns://fleet:80"} 0
`
	if err := testutil.GatherAndCompare(reg, strings.NewReader(want)); err != nil {
		t.Error(err)
	}
	if problems, err := testutil.GatherAndLint(reg); err != nil || len(problems) > 0 {
		t.Errorf("%v %v", problems, err)
	}
}

package discovery

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend"
	"kvca/state"
)

func TestDiscoveredBackendIsAddedOnce(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.want(t, "add a, add b")
		k.sources[0].say("a", "b", "c")
		k.want(t, "add c")
		advanceTime(time.Hour)
		k.want(t, "")
	})
}

func TestVanishedBackendIsDrainedAndRemovedAfterItsRequests(t *testing.T) {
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

func TestBackendThatReturnsInTimeIsUndrained(t *testing.T) {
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

func TestDrainingBackendIsKeptWhileItIsListed(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "new!")
		k.want(t, "add a")
		k.sources[0].say("a!", "new")
		k.want(t, "add new, drain a")
		advanceTime(time.Hour)
		k.want(t, "")
		k.pool.Undrain("a") // a mistake, since the pod is terminating
		advanceTime(2 * time.Second)
		k.want(t, "undrain a, drain a")
		k.sources[0].say("a", "new")
		k.want(t, "undrain a")
	})
}

func TestPodThatIsNotReadyFailsAndIsNotDrained(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "loading?")
		k.want(t, "add a")
		k.sources[0].say("a?", "loading")
		advanceTime(time.Hour)
		k.want(t, "unready a, add loading")
		k.sources[0].say("a", "loading?")
		k.want(t, "ready a, unready loading")
		k.sources[0].say("a", "loading!")
		k.want(t, "drain loading")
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

func TestBackendRemovedByTheOperatorStaysOutUntilItIsRediscovered(t *testing.T) {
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

func TestBackendsNotAddedByDiscoveryAreLeftAlone(t *testing.T) {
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

func TestFirstSourceWinsForADuplicateID(t *testing.T) {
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
		if n := k.logs.count("duplicate backend id"); n != 2 { // the ID became a duplicate twice
			t.Errorf("%d warnings, want 2:\n%s", n, k.logs)
		}
		if !strings.Contains(k.logs.String(), "taken_by=source-0") {
			t.Errorf("who has it is not named:\n%s", k.logs)
		}
	})
}

func TestEmptyResultAppliesOnlyAfterAGracePeriod(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a", "b")
		k.pool.happened()
		k.sources[0].say()
		advanceTime(20 * time.Second)
		k.sources[0].say("a", "b") // the empty result was transient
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
			t.Errorf("want one warning with the number of drained backends:\n%s", k.logs)
		}
		k.sources[0].say("a")
		k.sources[0].say("a", "b")
		if k.logs.count(back) != 1 {
			t.Errorf("want one line about the recovery:\n%s", k.logs)
		}
		k.sources[0].say()
		advanceTime(emptyGrace + 2*time.Second)
		k.sources[0].say("a")
		if k.logs.count(gone) != 2 || k.logs.count(back) != 1 {
			t.Errorf("want a second warning and no line about a recovery:\n%s", k.logs)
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

func TestSettingsChangeInPlaceAndANewEngineIsReadded(t *testing.T) {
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

func TestChangeThatThePoolRejectsIsRetried(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.pool.refuse["a"] = true
		k.sources[0].say("a", "b")
		k.want(t, "add b")
		k.pool.mu.Lock()
		k.pool.refuse["a"] = false
		k.pool.mu.Unlock()
		advanceTime(retryAfter + 2*time.Second)
		k.want(t, "add a")
		if n := k.logs.count("pool rejected a change"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, k.logs)
		}
	})
}

func TestReadyAfterEachSourceHasAnsweredOrTimedOut(t *testing.T) {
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
# HELP kvca_discovery_backends Backends that the discovery source lists, including draining ones.
# TYPE kvca_discovery_backends gauge
kvca_discovery_backends{source="dns://fleet:80"} 2
# HELP kvca_discovery_errors_total Failed lookups and invalid responses of the discovery source.
# TYPE kvca_discovery_errors_total counter
kvca_discovery_errors_total{source="dns://fleet:80"} 2
# HELP kvca_discovery_last_success_seconds Unix time of the discovery source's last successful response; 0 for never.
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

// fakePeers is one peer that also has the source k8s://vllm.
type fakePeers struct {
	noPeers
	backends []backend.Config
	ended    sync.Map // IDs whose removal has ended
}

func (p *fakePeers) PeerSources(key uint64) []PeerSource {
	if key != SourceKey("k8s://vllm") {
		return nil
	}
	return []PeerSource{{Node: "gw-2", SourceSummary: state.SourceSummary{Key: key, Answered: true, Models: []string{"llama"}}, Backends: p.backends}}
}

func (p *fakePeers) EndRemoval(id string) { p.ended.Store(id, true) }

func (p *fakePeers) RemovalEnded(id string) bool {
	_, ended := p.ended.Load(id)
	return ended
}

const firstPod = "vllm-0.models:8000"

func peerWithOnePod() *fakePeers {
	return &fakePeers{backends: []backend.Config{{ID: firstPod, URL: "http://10.1.0.5:8000", Zone: "eu-1a", Instance: "uid-of-vllm-0-10.1.0.5"}}}
}

// reconcileBeside runs a reconciler with one source and the given peers, and returns when it has
// had time to start.
func reconcileBeside(t *testing.T, peers Peers, spec string, o Options) *runningReconciler {
	k := &runningReconciler{pool: newPool(), logs: new(logs)}
	k.Reconciler = NewReconciler(k.pool, []Source{mustParse(t, spec, o)}, k.logs.logger(), nil)
	k.Peers = peers
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		k.Run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		simtest.Receive(t, done)
	})
	advanceTime(readyAfter + 2*recheckInterval)
	return k
}

func TestSourceTakesOverBackendsBorrowedFromAPeerInPlace(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf"), pod("vllm-1", "10.1.0.6", "ttf")))
		a.answerWith(http.StatusServiceUnavailable)
		k := reconcileBeside(t, peerWithOnePod(), "k8s://vllm?weight=2&events=auto", a.options(new(logs)))
		k.want(t, "add "+firstPod)
		if s := k.Status()[0]; s.State != state.SourceUnreachable || s.BorrowedFrom != "gw-2" || !s.LastAnswer.IsZero() {
			t.Errorf("while borrowing: %+v", s)
		}
		a.answerWith(0)
		advanceTime(backoffMax)
		k.want(t, "add vllm-1.models:8000")
		if s := k.Status()[0]; s.State != state.SourceOK || s.BorrowedFrom != "" || s.Error != "" || s.Backends != 2 {
			t.Errorf("after the answer: %+v", s)
		}
	})
}

func TestOnlyAnUnreachableSourceBorrowsAPeersBackends(t *testing.T) {
	refuse := func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
	hang := func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for _, c := range []struct {
		name, spec string
		prepare    func(*fakeAPI, *Options)
		state      state.SourceState
		error      string
		backends   int
	}{
		{"refused", "k8s://vllm", func(_ *fakeAPI, o *Options) { o.Kubernetes.dial = refuse }, state.SourceUnreachable, "refused", 1},
		{"silent", "k8s://vllm", func(_ *fakeAPI, o *Options) { o.Kubernetes.dial = hang }, state.SourceStarting, "", 1},
		{"another service", "k8s://vlm", func(_ *fakeAPI, o *Options) { o.Kubernetes.dial = refuse }, state.SourceUnreachable, "refused", 0},
		{"forbidden", "k8s://vllm", func(a *fakeAPI, _ *Options) { a.answerWith(http.StatusForbidden) }, state.SourceFailed, "403", 0},
		{"no service", "k8s://vllm", func(*fakeAPI, *Options) {}, state.SourceMissing, "no EndpointSlice", 0},
		{"no pods", "k8s://vllm", func(a *fakeAPI, _ *Options) { a.set("a", slice("a")) }, state.SourceOK, "", 0},
		{"wrong port", "k8s://vllm:http-inference-api", func(a *fakeAPI, _ *Options) { a.set("a", slice("a", pod("p", "10.1.0.5", "ttf"))) }, state.SourceFailed, "has the ports", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			inAPI(t, func(t *testing.T, a *fakeAPI) {
				o := a.options(new(logs))
				c.prepare(a, &o)
				k := reconcileBeside(t, peerWithOnePod(), c.spec, o)
				if s := k.Status()[0]; s.State != c.state || !strings.Contains(s.Error, c.error) || len(k.pool.ids()) != c.backends {
					t.Errorf("%+v, with the backends %v", s, k.pool.ids())
				}
				if c.backends == 0 && k.logs.count("no discovery source lists a backend") != 1 {
					t.Errorf("want one warning of empty sources:\n%s", k.logs)
				}
			})
		})
	}
}

func TestRemovalEndsWhenTheBackendComesBack(t *testing.T) {
	listed := slice("a", pod("vllm-0", "10.1.0.5", "ttf"))
	for name, comeBack := range map[string]func(*fakeAPI, *fakePeers){
		"another pod":    func(a *fakeAPI, _ *fakePeers) { a.set("a", slice("a", pod("vllm-0", "10.1.0.9", "ttf"))) },
		"seen by a peer": func(_ *fakeAPI, p *fakePeers) { p.EndRemoval(firstPod) },
		"listed again": func(a *fakeAPI, _ *fakePeers) {
			a.set("a", slice("a"))
			a.set("a", listed)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inAPI(t, func(t *testing.T, a *fakeAPI) {
				a.set("a", listed)
				peers := new(fakePeers)
				k := reconcileBeside(t, peers, "k8s://vllm", a.options(new(logs)))
				k.pool.Remove(firstPod)
				a.set("a", slice("a", pod("vllm-0", "10.1.0.5", "fff")))
				a.set("a", listed)
				advanceTime(time.Minute)
				k.want(t, "add "+firstPod+", remove "+firstPod)
				comeBack(a, peers)
				advanceTime(recheckInterval)
				k.want(t, "add "+firstPod)
				if !peers.RemovalEnded(firstPod) {
					t.Error("the peers were not told")
				}
			})
		})
	}
}

func TestEmptySourceUsesConfiguredModelsOrAPeersModels(t *testing.T) {
	for spec, want := range map[string][]string{"k8s://vllm": {"llama"}, "k8s://vllm?models=b,a": {"a", "b"}} {
		inAPI(t, func(t *testing.T, a *fakeAPI) {
			k := reconcileBeside(t, new(fakePeers), spec, a.options(new(logs)))
			if got := k.Status()[0].Models; !slices.Equal(got, want) {
				t.Errorf("%s has the models %v, want %v", spec, got, want)
			}
		})
	}
}

func TestSourceRemembersTheLastModelsOfRemovedBackends(t *testing.T) {
	var m sourceModels
	m.update(map[string][]string{"a": {"base", "unloaded"}, "b": {"other"}})
	m.update(map[string][]string{"a": {"base", "loaded"}})
	m.update(nil)
	if want := []string{"base", "loaded", "other"}; !slices.Equal(m.names, want) {
		t.Errorf("models %v, want %v", m.names, want)
	}
}

func TestEmptySourceDropsUnhealthyBackendsWithoutGrace(t *testing.T) {
	inReconciler(t, 1, func(t *testing.T, k *runningReconciler) {
		k.sources[0].say("a")
		k.sources[0].say()
		k.pool.setHealth("a", "unhealthy", "fail")
		advanceTime(2 * recheckInterval)
		k.want(t, "add a, fail a, drain a, remove a")
	})
}

func TestListedBackendReplacesOnlyAnUnhealthyLearnedCopyOfItsServer(t *testing.T) {
	listed := backend.Config{ID: "a", URL: "http://a:8000", APIKeyFile: "engine.key"}
	for name, c := range map[string]struct {
		running backend.Status
		want    []action
	}{
		"unhealthy":      {backend.Status{URL: listed.URL, Learned: true, Health: "unhealthy"}, []action{actionForget, actionAdd}},
		"healthy":        {backend.Status{URL: listed.URL, Learned: true, Health: "healthy"}, nil},
		"another server": {backend.Status{URL: "http://b:8000", Learned: true, Health: "unhealthy"}, nil},
		"configured":     {backend.Status{URL: listed.URL, Health: "unhealthy"}, nil},
	} {
		p := newPlanner(1, time.Minute)
		p.setAnswer(0, []backend.Config{listed}, time.Now())
		steps, conflicts := p.plan(time.Now(), map[string]backend.Status{"a": c.running})
		var got []action
		for _, s := range steps {
			got = append(got, s.action)
		}
		if !slices.Equal(got, c.want) || (len(conflicts) == 0) != (c.want != nil) {
			t.Errorf("%s: got %v and the conflicts %v, want %v", name, got, conflicts, c.want)
		}
	}
}

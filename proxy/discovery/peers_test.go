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

	"kvca/bench/simtest"
	"kvca/proxy/backend"
	"kvca/state"
)

// fakePeers is one peer that has k8s://vllm.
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

// reconcileBeside runs a reconciler of one source, and returns when it has had time to start.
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

func TestSourceTakesOverBorrowedBackendsInPlace(t *testing.T) {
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

func TestOnlyAnUnreachableSourceBorrows(t *testing.T) {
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

func TestEmptySourceHasConfiguredModelsOrItsPeers(t *testing.T) {
	for spec, want := range map[string][]string{"k8s://vllm": {"llama"}, "k8s://vllm?models=b,a": {"a", "b"}} {
		inAPI(t, func(t *testing.T, a *fakeAPI) {
			k := reconcileBeside(t, new(fakePeers), spec, a.options(new(logs)))
			if got := k.Status()[0].Models; !slices.Equal(got, want) {
				t.Errorf("%s has the models %v, want %v", spec, got, want)
			}
		})
	}
}

func TestSourceKeepsWhatDepartedBackendsServedLast(t *testing.T) {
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

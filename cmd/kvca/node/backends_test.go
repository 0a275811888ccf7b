package node

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cluster/fleetsync"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
)

// localFields are the fields of backend.Config that must not be shared between nodes. The last two
// are state, not settings.
var localFields = []string{"APIKey", "APIKeyFile", "APIKeyHeader", "AdminKey", "AdminKeyFile", "CAFile", "ClientCertFile", "ClientKeyFile", "Instance", "Draining", "PodNotReady"}

// configsWithOneField returns a configuration for each field, by its name. Only that field is set.
func configsWithOneField() map[string]backend.Config {
	configs := make(map[string]backend.Config)
	for _, field := range reflect.VisibleFields(reflect.TypeFor[backend.Config]()) {
		var c backend.Config
		switch v := reflect.ValueOf(&c).Elem().FieldByIndex(field.Index); v.Kind() {
		case reflect.String:
			v.SetString("x")
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Slice:
			v.Set(reflect.ValueOf([]string{"x"}))
		default:
			v.Set(reflect.ValueOf(1).Convert(v.Type()))
		}
		configs[field.Name] = c
	}
	return configs
}

// throughJSON returns a value as a receiver would decode it from JSON.
func throughJSON[T any](t *testing.T, value any) (received T) {
	text, err := json.Marshal(value)
	if err == nil {
		err = json.Unmarshal(text, &received)
	}
	if err != nil {
		t.Fatal(err)
	}
	return received
}

func TestEachBackendFieldIsSharedOrDeclaredLocal(t *testing.T) {
	for name, c := range configsWithOneField() {
		sent := throughJSON[fleetsync.Backend](t, toPeer(&c))
		switch isLocal := slices.Contains(localFields, name); {
		case isLocal && !reflect.ValueOf(sent).IsZero():
			t.Errorf("%s is declared local, and peers get %+v", name, sent)
		case !isLocal && !reflect.DeepEqual(fromPeer(&sent), c):
			t.Errorf("%s does not reach peers: add it to toPeer and fromPeer, or to localFields", name)
		}
	}
}

func TestListedBackendHasEachKeyOfTheFileAndNoSecret(t *testing.T) {
	var keys []string
	for name, c := range configsWithOneField() {
		shown := throughJSON[map[string]any](t, listedBackend(&c))
		maps.DeleteFunc(shown, func(_ string, value any) bool { return value == "" })
		if isHidden := slices.Contains([]string{"APIKey", "AdminKey", "Instance", "Draining", "PodNotReady", "Learned"}, name); isHidden != (len(shown) == 0) {
			t.Errorf("%s is shown as %v", name, shown)
		}
		keys = slices.AppendSeq(keys, maps.Keys(shown))
	}
	slices.Sort(keys)
	if want := slices.Sorted(slices.Values(discovery.BackendKeys())); !slices.Equal(keys, want) {
		t.Errorf("got the keys %v, want %v", keys, want)
	}
}

func TestDigestOfBackendsIsStableAcrossReleases(t *testing.T) {
	list := []ListedBackend{
		{ID: "a", URL: "http://a", Weight: 1.5, Models: []string{"m", "n"}, CacheTokens: 9, Slots: 2, Zone: "z", Group: "g", Role: "prefill", Lockstep: "host"},
		{ID: "b", KVTransfer: "nixl", Events: "auto", APIKeyFile: "/key"},
	}
	released := digestOf("[{ID:a URL:http://a Weight:1.5 Models:[m n] CacheTokens:9 Slots:2 Zone:z Group:g Role:prefill Lockstep:host} " +
		"{ID:b URL: Weight:0 Models:[] CacheTokens:0 Slots:0 Zone: Group: Role:}]")
	if got := digestOfBackends(list); got != released {
		t.Errorf("got %s, and release 0.14.0 has %s", got, released)
	}
}

func TestLearnedBackendFollowsItsSourceBackAndForth(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		const tuned = "kind: engine, weight: 3, models: [sim, other], cache_tokens: 5000, slots: 7, zone: west, group: next, lockstep: ranks, " +
			"role: prefill, kv_transfer: sglang, bootstrap_port: 9000"
		f.addEngines(engine.Profile8B, "old", "new")
		source := f.start("backend: [{id: gpu, url: $old}]")
		learners := []*configured{f.start(""), f.start("")}
		f.command(source, http.MethodPost, "/backends/gpu/drain", "")
		for _, step := range []struct {
			entry   string
			inPlace bool
		}{
			{"url: $old, " + tuned, true},
			{"url: $old", true},
			{"url: $new, weight: 2", false},
			{"url: 'https://10.9.9.9', server_name: gpu, insecure_skip_verify: true", false},
			{"url: 'https://10.9.9.9', server_name: other", false},
			{"url: $old", false},
		} {
			before := learners[0].pool.Get("gpu")
			f.edit("backend: [{id: gpu, "+step.entry+"}]", source)
			want := source.pool.Get("gpu").Config()
			want.Learned = true
			for _, n := range learners {
				got := n.pool.Get("gpu").Config()
				got.Draining = false
				if !reflect.DeepEqual(got, want) {
					f.Errorf("%s has %+v, want %+v", n.Name(), got, want)
				}
			}
			for _, n := range f.nodes {
				if health := n.pool.Get("gpu").Health(); health != healthDraining {
					f.Errorf("%s: the drained backend is %s on %s", step.entry, health, n.Name())
				}
			}
			if inPlace := learners[0].pool.Get("gpu") == before; inPlace != step.inPlace {
				f.Errorf("%s: changed in place is %t", step.entry, inPlace)
			}
		}
	})
}

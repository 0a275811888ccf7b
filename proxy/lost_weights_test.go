//go:build !race

package proxy

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// wantServing checks which engines are not kept out of service for their weights.
func (d *diagnosed) wantServing(want ...string) {
	d.Helper()
	var got []string
	for _, s := range d.pool.Status() {
		if s.Reason != "lost_weights" {
			got = append(got, s.ID)
		}
	}
	if !slices.Equal(got, want) {
		d.Errorf("%q are in service, want %q", got, want)
	}
}

func (d *diagnosed) chatWith(model string) reply {
	return d.request("POST", "http://gateway/v1/chat/completions", fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":"%v"}]}`, model, time.Now()))
}

const versionFive = `{"weight_version":"v5"}`

func TestRestartedEngineAnswersNothingFromOldWeights(t *testing.T) {
	for _, owner := range []string{"vllm", "sglang"} {
		inStatefulFleet(t, "the last engine", owner, func(d *diagnosed, a, b *statefulEngine) {
			d.must(d.pool.Remove("a"))
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			d.want(d.chatWith("m"), 200, "weights v5")
			b.route("/health", status(http.StatusBadGateway))
			b.route("/ready", status(http.StatusBadGateway))
			time.Sleep(10 * time.Second)
			b.change(func(p *engineProcess) { *p = freshProcess() })
			b.route("/health", b.handle)
			b.route("/ready", b.handle)
			for range 100 { // before, during and after its first health check
				d.want(d.chatWith("m"), 503, "current weights")
				time.Sleep(50 * time.Millisecond)
			}
			if s := d.pool.Get("b").Status(); s.Health != "unhealthy" || s.Reason != "lost_weights" || !strings.Contains(s.LastError, "send the update again") {
				d.Errorf("the status is %+v", s)
			}
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			d.want(d.chatWith("m"), 200, "weights v5")
		})
	}
}

func TestAddedEngineIsJudgedBeforeItsFirstRequest(t *testing.T) {
	for version, status := range map[string]int{"default": 503, "v5": 200} {
		inStatefulFleet(t, version, "vllm", func(d *diagnosed, _, _ *statefulEngine) {
			d.want(d.order("/update_weights", versionFive), 200)
			d.must(d.pool.Drain("a"))
			d.must(d.pool.Drain("b"))
			c := &statefulEngine{virtualEngine: d.start("c", nil), owner: "vllm", process: freshProcess()}
			c.process.version = version
			c.serve()
			d.must(d.pool.Add(backend.Config{ID: "c", URL: "http://c", Models: []string{"m"}}))
			d.want(d.chatWith("m"), status)
		})
	}
}

func TestEngineThatMissesAnUpdateLeavesService(t *testing.T) {
	const fromDisk = `{"model_path":"m"}` // the trainer overwrites the files
	for name, c := range map[string]struct {
		miss    func(d *diagnosed, b *statefulEngine)
		serving []string
	}{
		"it fails a later update": {func(d *diagnosed, b *statefulEngine) {
			b.route("/update_weights_from_disk", status(500))
			d.want(d.order("/update_weights_from_disk", fromDisk), 502)
		}, []string{"a"}},
		"it fails the last part, and takes the finish": {func(d *diagnosed, b *statefulEngine) {
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			b.route("/update_weights_from_tensor", status(500))
			d.want(d.order("/update_weights_from_tensor", versionFive), 502)
			d.want(d.order("/end_weight_update", "{}"), 200)
		}, []string{"a"}},
		"it is out of the pool": {func(d *diagnosed, _ *statefulEngine) {
			d.must(d.pool.Remove("b"))
			d.want(d.order("/update_weights_from_disk", fromDisk), 200)
			d.register(backend.Config{ID: "b"})
		}, []string{"a"}},
		"it restarts while another engine still loads": {func(d *diagnosed, b *statefulEngine) {
			slow := d.addStateful("slow", "sglang", freshProcess())
			slow.route("/update_weights_from_tensor", func(http.ResponseWriter, *http.Request) {
				time.Sleep(time.Second)
				b.restart(nil)
			})
			d.want(d.order("/update_weights_from_tensor", "{}"), 200)
		}, []string{"a", "slow"}},
		"it fails under the path of the update before": {func(d *diagnosed, b *statefulEngine) {
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/1"}`), 200)
			b.route("/update_weights_from_disk", status(500))
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/2"}`), 502)
		}, []string{"a"}},
		"all engines refuse the update": {func(d *diagnosed, b *statefulEngine) {
			d.must(d.pool.Remove("a"))
			b.route("/update_weights_from_disk", status(400))
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/typo"}`), 400)
		}, []string{"b"}},
		"it only misses a label": {func(d *diagnosed, b *statefulEngine) {
			b.route("/update_weight_version", status(500))
			d.want(d.order("/update_weight_version", `{"new_version":"v6"}`), 502)
		}, []string{"a", "b"}},
	} {
		inStatefulFleet(t, name, "sglang", func(d *diagnosed, _, b *statefulEngine) {
			d.want(d.order("/update_weights_from_disk", fromDisk), 200)
			time.Sleep(time.Second)
			c.miss(d, b)
			d.wantServing(c.serving...)
			time.Sleep(time.Minute)
			d.wantServing(c.serving...)
			b.route("/update_weights_from_disk", b.handle)
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/9"}`), 200)
			if s := d.pool.Get("b").Status(); s.Health != "healthy" {
				d.Errorf("after the next update, b is %s: %s", s.Health, s.LastError)
			}
		})
	}
}

func TestUpdateForSomeEnginesLeavesTheOthersInService(t *testing.T) {
	inStatefulFleet(t, "by a further name", "vllm", func(d *diagnosed, _, b *statefulEngine) {
		b.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"vllm"},{"id":"canary","owned_by":"vllm"}]}`))
		time.Sleep(10 * time.Second)
		d.want(d.order("/update_weights?model=canary", "{}"), 200, `"total_workers":1`)
		d.wantServing("a", "b")
		b.restart(nil)
		d.wantServing("a")
	})
	inStatefulFleet(t, "repeated under the first name", "sglang", func(d *diagnosed, _, b *statefulEngine) {
		d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/1"}`), 200)
		b.restart(nil)
		d.wantServing("a")
		d.want(d.order("/update_weights_from_disk?model=m", `{"model_path":"/ckpt/1"}`), 200, `"total_workers":1`)
		d.wantServing("a", "b")
	})
}

func TestForgottenUpdateLetsAFleetRestartWithANewCheckpoint(t *testing.T) {
	inStatefulFleet(t, "both engines", "vllm", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order("/update_weights", versionFive), 200)
		a.restart(nil)
		d.wantServing("b")
		served := a.served.Load()
		d.want(d.order("/forget_weight_update", ""), 200, "engines of m now serve")
		if a.served.Load() != served {
			d.Error("an engine has got the gateway's own command")
		}
		d.wantServing("a", "b")
		b.restart(nil)
		d.wantLosses()
		d.want(d.chatWith("m"), 200, "weights default")
		d.want(d.order("/update_weights", versionFive), 200)
		b.restart(nil)
		d.wantServing("a")
	})
}

func TestPausedEngineWithCurrentWeightsStaysALastResort(t *testing.T) {
	inStatefulFleet(t, "as before", "sglang", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order("/update_weights_from_tensor", versionFive), 200)
		a.route("/ready", status(503))
		b.route("/ready", status(503))
		time.Sleep(10 * time.Second)
		d.want(d.chatWith("m"), 200, "weights v5")
	})
}

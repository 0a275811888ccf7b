package backend

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/router/fleet"
)

func TestSGLangsOwnRoleIsFollowed(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for restarts, c := range []struct {
			mode string
			role fleet.Role
		}{{"prefill", fleet.RolePrefill}, {"decode", fleet.RoleDecode}, {"null", fleet.RoleBoth}} {
			f.engines["a"].set(func(e *engine) {
				e.listing, e.info = `{"data":[{"id":"m","owned_by":"sglang"}]}`, `{"disaggregation_mode":"`+c.mode+`"}`
			})
			time.Sleep(2 * modelsInterval)
			role, transfer := f.backend("a").Facts().Role()
			if role != c.role || transfer.Required != (role != fleet.RoleBoth) || f.slots.voided("a") != restarts {
				t.Errorf("mode %s: role %v, %+v, %d restarts", c.mode, role, transfer, f.slots.voided("a"))
			}
		}
	})
}

func TestOnlyVLLMsOfOneVersionArePaired(t *testing.T) {
	inFleet(t, 4, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for id, version := range map[string]string{"a": "1", "b": "1", "c": "2"} {
			f.engines[id].set(func(e *engine) {
				e.info, e.metrics = `{"version":"`+version+`"}`, "vllm:nixl_num_failed_transfers_total 0\n"
			})
		}
		time.Sleep(2 * noMetricsRetry)
		asked := f.engines["a"].asked("/version")
		time.Sleep(2 * modelsInterval)
		if f.engines["a"].asked("/version") > asked || f.MayHaveRoles() {
			t.Error("a fleet without roles is asked for its versions again and again")
		}
		if err := f.Change(Config{ID: "a", URL: "http://a:80", Role: "prefill"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * modelsInterval)
		_, prefill := f.backend("a").Facts().Role()
		for id, paired := range map[string]bool{"b": true, "c": false, "d": false} {
			if _, transfer := f.backend(id).Facts().Role(); (transfer == prefill) != paired {
				t.Errorf("%s has %+v, the prefill engine %+v", id, transfer, prefill)
			}
		}
	})
}

func TestAnEngineThatShowedAConnectorStaysGuarded(t *testing.T) {
	for metrics, guarded := range map[string]bool{
		"vllm:nixl_num_failed_transfers_total 0":     true,
		"vllm:external_prefix_cache_queries_total 5": true,
		"vllm:external_prefix_cache_queries_total 0": false,
	} {
		inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
			for _, text := range []string{metrics, ""} {
				f.engines["a"].set(func(e *engine) { e.metrics, e.noMetrics = text, 500 })
				if time.Sleep(2 * noMetricsRetry); f.backend("a").Guarded() != guarded {
					t.Errorf("%q, then %q: want guarded %t", metrics, text, guarded)
				}
			}
		})
	}
}

func TestAllErrorsOfARoleAreReported(t *testing.T) {
	err := Config{URL: "http://a", Role: "encode", KVTransfer: "nccl", BootstrapPort: 70000}.Validate()
	for _, key := range []string{"role: ", "kv_transfer: ", "bootstrap_port: "} {
		if err == nil || !strings.Contains(err.Error(), key) {
			t.Errorf("%v lacks %q", err, key)
		}
	}
}

func TestBootstrapPortIsTheEnginesOwnUnlessConfigured(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := f.engines["a"]
		for _, port := range []int{8999, 9000} {
			e.kill()
			time.Sleep(2 * modelsInterval)
			e.set(func(e *engine) {
				e.listing = `{"data":[{"id":"m","owned_by":"sglang"}]}`
				e.info = fmt.Sprintf(`{"disaggregation_mode":"prefill","disaggregation_bootstrap_port":%d}`, port)
			})
			e.start()
			time.Sleep(10 * modelsInterval)
			if got := f.Status()[0].BootstrapPort; got != port || f.backend("a").BootstrapPort() != port {
				t.Errorf("port %d, want %d", got, port)
			}
		}
		if n := e.asked("/server_info"); n != 2 {
			t.Errorf("/server_info, which waits for the scheduler, was asked %d times, want once for each start", n)
		}
		if err := f.Change(Config{ID: "a", URL: "http://a:80", BootstrapPort: 7000}); err != nil || f.backend("a").BootstrapPort() != 7000 {
			t.Errorf("port %d, want the configured one: %v", f.backend("a").BootstrapPort(), err)
		}
	})
}

func TestModelOfSGLangNeedsBothRolesToBeRouted(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for modes, want := range map[[2]string]bool{{"decode", "decode"}: false, {"prefill", "prefill"}: false, {"decode", "prefill"}: true, {"decode", "null"}: true} {
			for i, id := range []string{"a", "b"} {
				f.engines[id].set(func(e *engine) {
					e.listing, e.info = `{"data":[{"id":"m","owned_by":"sglang"}]}`, `{"disaggregation_mode":"`+modes[i]+`"}`
				})
			}
			time.Sleep(2 * modelsInterval)
			if f.CanRoute() != want || (len(f.UnpairedModels()) == 0) != want {
				t.Errorf("%v: can route %t, unpaired %v", modes, f.CanRoute(), f.UnpairedModels())
			}
		}
	})
}

func TestLostTransfersPauseAPrefillEngine(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		if err := f.Change(Config{ID: "a", URL: "http://a:80", Role: "prefill"}); err != nil {
			t.Fatal(err)
		}
		b := f.backend("a")
		for i, step := range []struct {
			transfers string // + for a completed transfer, - for a lost one
			wait      time.Duration
			paused    bool
		}{
			{"----+----", 0, false},
			{"-", transferPause - time.Second, true},
			{"", transferPause, false},
			{"-", 0, true},
			{"+-", 0, false},
		} {
			for _, c := range step.transfers {
				b.ReportTransfer(c == '+')
			}
			time.Sleep(step.wait)
			role, transfer := b.Facts().Role()
			if role != fleet.RolePrefill || (transfer.Group == "") != step.paused || b.Status().TransfersPaused != step.paused {
				t.Errorf("step %d: role %v with %+v, want paused %t", i, role, transfer, step.paused)
			}
		}
	})
}

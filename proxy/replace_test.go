package proxy

import (
	"testing"
	"time"

	"kvca/proxy/backend"
)

// addSlowly adds an engine that takes that long to list its model.
func (f *virtualFleet) addSlowly(id, model string, d time.Duration) {
	f.start(id, chatAnswer).route("/v1/models", delayed(d, answersJSON(`{"data":[{"id":"`+model+`"}]}`)))
	f.register(backend.Config{ID: id})
}

func TestLoneReplicaIsReplacedWithoutAFailure(t *testing.T) {
	for name, ends := range map[string]func(*virtualFleet){
		"drained": func(f *virtualFleet) { f.must(f.pool.Drain("old")) },
		"removed": func(f *virtualFleet) { f.must(f.pool.Remove("old")) },
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			f.add("old", chatAnswer)
			time.Sleep(time.Minute)
			f.addSlowly("new", "m", time.Second)
			f.addSlowly("slower", "m", 1900*time.Millisecond)
			ends(f)
			if r := f.ask(chatPath, chat("hi")); r.backend != "new" || r.took > 1100*time.Millisecond {
				f.Error(r)
			}
		})
	}
	inVirtualFleet(t, "killed", func(f *virtualFleet) {
		old := f.add("old", chatAnswer)
		time.Sleep(time.Minute)
		f.addSlowly("new", "m", time.Second)
		old.listener.Close()
		f.want(f.ask(chatPath, chat("hi")), 200)
	})
}

func TestRequestWaitsOnlyForAReplacementThatMayCome(t *testing.T) {
	inVirtualFleet(t, "another model's engine", func(f *virtualFleet) {
		f.add("old", chatAnswer)
		time.Sleep(time.Minute)
		f.addSlowly("other", "x", time.Second)
		if r := f.ask(chatPath, chat("hi")); r.status != 200 || r.took > 0 {
			f.Errorf("beside a healthy engine: %v", r)
		}
		f.must(f.pool.Drain("old"))
		for _, most := range []time.Duration{time.Second, 0} {
			if r := f.ask(chatPath, chat("hi")); r.status != 503 || r.took > most {
				f.Errorf("%v, want 503 within %v", r, most)
			}
		}
	})
}

func TestUndrainedEngineIsCheckedAtOnce(t *testing.T) {
	inVirtualFleet(t, "it loads", func(f *virtualFleet) {
		f.openOperatorPorts()
		e := f.add("a", chatAnswer)
		f.must(f.pool.Drain("a"))
		e.route("/health", status(503))
		f.want(f.command("/backends/a/undrain"), 204)
		f.wantReason("not_ready")
	})
}

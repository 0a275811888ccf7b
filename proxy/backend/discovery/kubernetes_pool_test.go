package discovery

import (
	"fmt"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func poolPod(name, phase string, number int) string {
	return fmt.Sprintf(`{"metadata":{"name":%q},"status":{"phase":%q,"podIP":"10.1.%d.%d"}}`, name, phase, number/256, number%256)
}

func TestPoolLimitsCountOnlyPodsThatHaveNotTerminated(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		pods               map[string]int // by phase
		perPage            int
		backends, failures int
	}{
		"failed pods":             {map[string]int{"Running": 1, "Failed": maxPods}, maxPods, 1, 0},
		"finished pods":           {map[string]int{"Running": 1, "Succeeded": maxPods}, maxPods, 1, 0},
		"more than a source has":  {map[string]int{"Running": maxFound + 1}, pageItems, maxFound, 0},
		"more than the pods' too": {map[string]int{"Running": maxPods + 1}, maxPods, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inAPI(t, func(t *testing.T, a *fakeAPI) {
				a.page = c.perPage
				a.pool.Store(new(`"selector":{"matchLabels":{"tier":"gpu","app":"vllm"}},"targetPorts":[{"number":8000}]`))
				for phase, n := range c.pods {
					for i := range n {
						name := fmt.Sprint(phase, i)
						a.items[name] = poolPod(name, phase, i)
					}
				}
				l := new(logs)
				to := follow(t, mustParse(t, "pool://llama", a.options(l)))
				if to.told() > 0 {
					a.set("next", poolPod("next", "Pending", 0)) // the watch has the same bound
					c.backends = min(c.backends+1, maxFound)
				}
				if watches := a.asked("watch=1"); watches != 1-c.failures {
					t.Errorf("%d watches", watches)
				}
				if n := l.count("discovery failed"); n != c.failures || n == 0 && len(to.last()) != c.backends {
					t.Errorf("%d backends, want %d\n%s", len(to.last()), c.backends, l)
				}
			})
		})
	}
}

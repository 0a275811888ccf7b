package discovery

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestPoolIsFollowed(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		setPod := func(name, metadata, phase, ip, ready string) {
			a.set(name, fmt.Sprintf(`{"metadata":{"name":%q,"uid":"u","resourceVersion":"VERSION"%s},"spec":{"containers":[]},
				"status":{"phase":%q,"podIP":%q,"conditions":[{"type":"Initialized","status":"True"},{"type":"Ready","status":%q}]}}`, name, metadata, phase, ip, ready))
		}
		setPool := func(spec string) {
			a.pool.Store(&spec)
			time.Sleep(2 * backoffMax)
		}
		const selector = `"selector":{"matchLabels":{"tier":"gpu","app":"vllm"}},`
		setPod("a", `,"labels":{"llm-d.ai/role":"decode"}`, "Running", "10.1.0.1", "True")
		setPod("pending", "", "Pending", "", "False")
		setPod("evicted", "", "Failed", "10.1.0.9", "False")
		setPool(selector + `"targetPorts":[{"number":8000}]`)
		to := follow(t, mustParse(t, "pool://llama", a.options(new(logs))))
		want := func(backends ...string) {
			t.Helper()
			var got []string
			for _, b := range to.last() {
				got = append(got, strings.TrimSpace(fmt.Sprintln(b.ID, b.URL, b.Draining, b.Role+b.Group+b.Lockstep)))
			}
			if fmt.Sprint(got) != fmt.Sprint(backends) {
				t.Fatalf("found %q, want %q", got, backends)
			}
		}
		const first = "a.models:8000 http://10.1.0.1:8000 false decode"
		want(first)
		setPod("b", "", "Running", "fd00::2", "False")
		want(first, "b.models:8000 http://[fd00::2]:8000 true")
		setPod("b", "", "Running", "fd00::2", "True")
		want(first, "b.models:8000 http://[fd00::2]:8000 false")
		setPod("b", `,"deletionTimestamp":"2026-11-02T09:14:07Z"`, "Running", "fd00::2", "True")
		want(first, "b.models:8000 http://[fd00::2]:8000 true")
		a.set("b", "")
		setPool(`"targetPorts":[{"number":1}]`) // would select every pod
		want(first)
		if lists := a.asked("limit="); lists != 1 {
			t.Errorf("the pods were listed %d times, want once", lists)
		}
		setPool("")
		want()
		setPool(selector + `"appProtocol":"kubernetes.io/h2c","targetPorts":[{"number":1},{"number":2}]`)
		want("a.models:1 h2c://10.1.0.1:1 false decode", "a.models:2 h2c://10.1.0.1:2 false decode")
		const one, two = "a.models:1 h2c://10.1.0.1:1 false", "a.models:2 h2c://10.1.0.1:2 false"
		for metadata, backends := range map[string][]string{
			`"labels":{"kvca/lockstep":"r1"}`:                    {one + " r1", two + " r1"},
			`"labels":{"kvca/group":"next"}`:                     {one + " next", two + " next"},
			`"labels":{"llm-d.ai/role":"encode"}`:                nil,
			`"labels":{"llm-d.ai/role":"encode-prefill"}`:        {one + " prefill", two + " prefill"},
			`"labels":{"llm-d.ai/role":"encode-prefill-decode"}`: {one + " both", two + " both"},

			`"annotations":{"inference.networking.k8s.io/active-ports":"11, 2,x"}`:                       {two},
			`"annotations":{"inference.networking.k8s.io/active-ports":"2","llm-d.ai/active-ports":"1"}`: {one},
			`"annotations":{"llm-d.ai/active-ports":""}`:                                                 nil,
			`"annotations":{"other":"1"}`:                                                                {one, two},
		} {
			setPod("a", ","+metadata, "Running", "10.1.0.1", "True")
			want(backends...)
		}
	})
	for _, spec := range []string{"pool://", "pool://llama:8000", "pool://a/b/c"} {
		if _, err := Parse(spec, Options{}); err == nil || !strings.Contains(err.Error(), "want pool://") {
			t.Errorf("%s: %v", spec, err)
		}
	}
}

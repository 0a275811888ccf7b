package discovery

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestRolesComeFromPodsThenServicesThenTheSpec(t *testing.T) {
	const labelled = `{"items":[{"metadata":{"name":"a","labels":{"llm-d.ai/role":"prefill"}}},{"metadata":{"name":"b","labels":{"llm-d.ai/role":"prefill-decode"}}}]}`
	for _, c := range []struct {
		pods, service, want string
		podLists            int
	}{
		{labelled, "", "prefill both decode ", 2},
		{labelled, "prefill", "prefill both prefill ", 2},
		{labelled, "encode", "prefill both ", 2},
		{strings.Replace(labelled, `"prefill"`, `"encode"`, 1), "", "both decode ", 2},
		{"", "", "decode decode decode ", 1}, // pods may not be listed
	} {
		inAPI(t, func(t *testing.T, a *fakeAPI) {
			set := func(pods ...string) {
				a.set("vllm-a", strings.Replace(slice("vllm-a", pods...), `"labels":{`, `"labels":{"llm-d.ai/role":"`+c.service+`",`, 1))
				synctest.Wait()
			}
			a.pods = c.pods
			set(pod("a", "10.1.0.1", "ttf"))
			to := follow(t, mustParse(t, "k8s://vllm?role=decode", a.options(new(logs))))
			synctest.Wait()
			for _, conditions := range []string{"fff", "ttf"} {
				set(pod("a", "10.1.0.1", "ttf"), pod("b", "10.1.0.2", conditions), pod("c", "10.1.0.3", "ttf"))
			}
			got := ""
			for _, b := range to.last() {
				got += b.Role + " "
			}
			if lists := int(a.podLists.Load()); got != c.want || lists != c.podLists {
				t.Errorf("roles %q after %d lists of pods, want %q after %d", got, lists, c.want, c.podLists)
			}
		})
	}
}

func TestFailedListOfPodsIsTriedAgain(t *testing.T) {
	for _, failsAtStart := range []bool{true, false} {
		inAPI(t, func(t *testing.T, a *fakeAPI) {
			a.pods = `{"items":[{"metadata":{"name":"b","labels":{"llm-d.ai/role":"prefill"}}}]}`
			a.podsFail.Store(failsAtStart)
			a.set("vllm-a", slice("vllm-a", pod("a", "10.1.0.1", "ttf")))
			to := follow(t, mustParse(t, "k8s://vllm", a.options(new(logs))))
			synctest.Wait()
			a.podsFail.Store(true)
			a.set("vllm-a", slice("vllm-a", pod("a", "10.1.0.1", "ttf"), pod("b", "10.1.0.2", "ttf")))
			synctest.Wait()
			if len(to.last()) != 2 {
				t.Fatalf("while pods can't be listed, the backends are %v", to.last())
			}
			time.Sleep(time.Minute)
			a.podsFail.Store(false)
			time.Sleep(2 * backoffMax)
			role := to.last()[1].Role
			time.Sleep(10 * time.Minute)
			if lists := a.podLists.Load(); role != "prefill" || lists > 12 {
				t.Errorf("the role is %q after %d lists of pods, want prefill after 12 at most", role, lists)
			}
		})
	}
}

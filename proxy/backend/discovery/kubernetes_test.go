package discovery

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

func TestEndpointsOfAServiceAreFollowed(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf"), pod("vllm-1", "10.1.0.6", "fff"), pod("vllm-2", "10.1.0.7", "ftt")))
		to := follow(t, mustParse(t, "k8s://vllm", a.options(new(logs))))
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000 vllm-1.models:8000=http://10.1.0.6:8000? vllm-2.models:8000=http://10.1.0.7:8000!")
		if c := to.last()[0]; c.Zone != "eu-1a" || c.Instance != "uid-of-vllm-0-10.1.0.5" {
			t.Errorf("found %+v", c)
		}
		a.set("vllm-b", slice("vllm-b", pod("vllm-3", "10.1.0.8", "---")))
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf"), pod("vllm-1", "10.1.0.6", "ttf")))
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000 vllm-1.models:8000=http://10.1.0.6:8000 vllm-3.models:8000=http://10.1.0.8:8000")
		a.set("vllm-a", "")
		to.want(t, "vllm-3.models:8000=http://10.1.0.8:8000")
		if lists, watches := a.asked("limit="), a.asked("watch=1"); lists != 1 || watches != 1 {
			t.Errorf("%d lists and %d watches for it, want one each", lists, watches)
		}
	})
}

func TestPagesAreReadToTheLast(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		a.page = 2
		var want []string
		for i := range 5 {
			name, ip := fmt.Sprint("vllm-", i), fmt.Sprint("10.1.0.", i)
			a.set(name, slice(name, pod(name, ip, "ttf")))
			want = append(want, name+".models:8000=http://"+ip+":8000")
		}
		to := follow(t, mustParse(t, "k8s://models/vllm:http", a.options(new(logs))))
		to.want(t, strings.Join(want, " "))
		if n := a.asked("limit="); n != 3 {
			t.Errorf("%d pages", n)
		}
	})
}

func TestWatchResumesFromTheLastBookmark(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
		to := follow(t, mustParse(t, "k8s://vllm", a.options(new(logs))))
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
		a.bookmark()
		advanceTime(2 * briefWatch)
		a.endWatches()
		if n := a.asked("resourceVersion=111&"); n != 1 {
			t.Errorf("%d watches from the bookmark on: %v", n, a.requests)
		}
		if to.told() != 1 || a.asked("limit=") != 1 {
			t.Error("nothing had changed, and it was told or listed anew")
		}
	})
}

func TestExpiredVersionCausesARelist(t *testing.T) {
	for name, gone := range map[string]func(a *fakeAPI){
		"410": func(a *fakeAPI) {},
		"event": func(a *fakeAPI) {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.say("ERROR", `{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"too old resource version: 101 (1101)","reason":"Expired","code":410}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inAPI(t, func(t *testing.T, a *fakeAPI) {
				l := new(logs)
				a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
				to := follow(t, mustParse(t, "k8s://vllm", a.options(l)))
				to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
				a.mu.Lock()
				delete(a.items, "vllm-a") // deleted without an event
				a.mu.Unlock()
				a.forget()
				gone(a)
				advanceTime(2 * briefWatch)
				a.endWatches()
				advanceTime(10 * time.Second)
				to.want(t, "")
				if n := a.asked("limit="); n != 2 {
					t.Errorf("listed %d times", n)
				}
				if n := l.count("discovery failed"); n != 0 {
					t.Errorf("it is no failure:\n%s", l)
				}
			})
		})
	}
}

func TestChangesThatAWatchMissedAreFoundByTheNextList(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
		to := follow(t, mustParse(t, "k8s://vllm", a.options(new(logs))))
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
		a.mu.Lock()
		a.items = map[string]string{}
		a.mu.Unlock()
		advanceTime(relistEvery + watchDuration + watchSlack) // the watch's deadline ends it at the latest
		advanceTime(time.Minute)
		to.want(t, "")
	})
}

func TestTokenIsReloadedWhenItRotates(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		l := new(logs)
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
		to := follow(t, mustParse(t, "k8s://vllm", a.options(l)))
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
		a.mu.Lock()
		a.token = "second"
		a.mu.Unlock()
		advanceTime(2 * briefWatch)
		a.endWatches()
		if n := l.count("give the pod's service account list and watch"); n != 1 {
			t.Errorf("told %d times of a token that is refused:\n%s", n, l)
		}
		a.write(t, "token", "second")
		advanceTime(2 * backoffMax)
		a.set("vllm-a", slice("vllm-a", pod("vllm-9", "10.1.0.9", "ttf")))
		to.want(t, "vllm-9.models:8000=http://10.1.0.9:8000")
		if strings.Contains(l.String(), "first") || strings.Contains(l.String(), "second") {
			t.Errorf("the token was logged:\n%s", l)
		}
	})
}

func TestFailingAPIIsRetriedWithBackoffAndBackendsAreKept(t *testing.T) {
	inAPI(t, func(t *testing.T, a *fakeAPI) {
		l := new(logs)
		a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
		s := mustParse(t, "k8s://vllm", a.options(l))
		to := follow(t, s)
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
		advanceTime(2 * briefWatch)
		a.answerWith(503)
		a.endWatches()
		before := a.asked("")
		advanceTime(10 * time.Minute)
		if n := a.asked("") - before; n < 20 || n > 50 {
			t.Errorf("asked %d times in ten minutes", n)
		}
		to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
		if failures, success := s.(*kubeSource).health(); failures < 20 || time.Since(success) < 9*time.Minute {
			t.Errorf("%d failures, last success %v ago", failures, time.Since(success))
		}
		a.answerWith(0)
		advanceTime(2 * backoffMax)
		a.set("vllm-a", slice("vllm-a", pod("vllm-1", "10.1.0.6", "ttf")))
		to.want(t, "vllm-1.models:8000=http://10.1.0.6:8000")
		if l.count("discovery source responds again") == 0 {
			t.Errorf("its return is not told:\n%s", l)
		}
	})
}

func TestAPIResponsesAreBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, text := range map[string]string{
		"endless event": `{"type":"ADDED","object":{"metadata":{"name":"` + strings.Repeat("x", maxEventBytes+1<<20),
		"no JSON":       "<html>",
		"no name":       `{"type":"ADDED","object":{"metadata":{}}}`,
		"no such event": `{"type":"RENAMED","object":{"metadata":{"name":"x"}}}`,
		"odd slice":     `{"type":"ADDED","object":{"metadata":{"name":"x"},"endpoints":7}}`,
	} {
		t.Run(name, func(t *testing.T) {
			inAPI(t, func(t *testing.T, a *fakeAPI) {
				l := new(logs)
				a.garbage = text
				to := follow(t, mustParse(t, "k8s://vllm", a.options(l)))
				advanceTime(time.Minute)
				if n := l.count("discovery failed"); n != 1 {
					t.Errorf("%d failures:\n%.2000s", n, l)
				}
				a.set("vllm-a", slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")))
				to.want(t, "vllm-0.models:8000=http://10.1.0.5:8000")
			})
		})
	}
}

func TestRunningOutsideAPodGivesAClearError(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	s := mustParse(t, "k8s://models/vllm", Options{}).(*kubeSource)
	if err := s.step(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "KUBERNETES_SERVICE_HOST") {
		t.Errorf("%v", err)
	}
	s = mustParse(t, "k8s://vllm", Options{Kubernetes: Kubernetes{NamespaceFile: "/nowhere"}}).(*kubeSource)
	if err := s.step(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "k8s://NAMESPACE/SERVICE") {
		t.Errorf("%v", err)
	}
}

// parsed parses EndpointSlices as a list response contains them.
func parsed(t testing.TB, texts ...string) map[string]*endpointSlice {
	t.Helper()
	all := make(map[string]*endpointSlice)
	for _, text := range texts {
		s := new(endpointSlice)
		if err := json.Unmarshal([]byte(text), s); err != nil {
			t.Fatal(err)
		}
		all[s.Metadata.Name] = s
	}
	return all
}

func TestPortsAndAddressesOfSlices(t *testing.T) {
	const two = `{"name":"http","port":8000},{"name":"events","port":5557}`
	bare := `{"addresses":["10.1.0.5"]}`
	for name, c := range map[string]struct {
		slices      []string
		port        string
		want, fault string
	}{
		"the usual name":      {[]string{sliceOf("s", "IPv4", two, bare)}, "", "10.1.0.5:8000", ""},
		"a name":              {[]string{sliceOf("s", "IPv4", two, bare)}, "events", "10.1.0.5:5557", ""},
		"a number":            {[]string{sliceOf("s", "IPv4", two, bare)}, "5557", "10.1.0.5:5557", ""},
		"the service's own":   {[]string{sliceOf("s", "IPv4", two, bare)}, "80", "", `"http" (8000), "events" (5557)`},
		"the only one":        {[]string{sliceOf("s", "IPv4", `{"name":"","port":9000}`, bare)}, "", "10.1.0.5:9000", ""},
		"none of two":         {[]string{sliceOf("s", "IPv4", `{"name":"a","port":1},{"name":"b","port":2}`, bare)}, "", "", "name one of them"},
		"headless, a number":  {[]string{sliceOf("s", "IPv4", "", bare)}, "7000", "10.1.0.5:7000", ""},
		"headless, none":      {[]string{sliceOf("s", "IPv4", "", bare)}, "", "", "has the ports"},
		"no endpoints":        {[]string{sliceOf("s", "IPv4", "")}, "", "", ""},
		"no address":          {[]string{sliceOf("s", "IPv4", two, `{"addresses":[]}`)}, "", "", "url"},
		"a name for address":  {[]string{sliceOf("s", "FQDN", two, `{"addresses":["a.example"]}`)}, "", "a.example:8000", ""},
		"nonsense for one":    {[]string{sliceOf("s", "FQDN", two, `{"addresses":["a/../b?"]}`)}, "", "", "url"},
		"both families":       {[]string{sliceOf("a", "IPv6", two, pod("p", "fd00::5", "ttf")), sliceOf("b", "IPv4", two, pod("p", "10.1.0.5", "ttf"))}, "", "p.models:8000=http://10.1.0.5:8000", ""},
		"only IPv6":           {[]string{sliceOf("a", "IPv6", two, bare6)}, "", "[fd00::5]:8000", ""},
		"in two slices":       {[]string{slice("a", pod("p", "10.1.0.5", "ftt")), slice("b", pod("p", "10.1.0.5", "ttf"))}, "", "p.models:8000=http://10.1.0.5:8000", ""},
		"no pod":              {[]string{sliceOf("s", "IPv4", two, `{"addresses":["10.1.0.5"],"targetRef":{"kind":"Node","name":"n"}}`)}, "", "10.1.0.5:8000", ""},
		"a pod's long name":   {[]string{slice("s", pod(strings.Repeat("p", 200), "10.1.0.5", "ttf"))}, "", "10.1.0.5:8000", ""},
		"ready, though ends":  {[]string{slice("s", pod("p", "10.1.0.5", "ttt"))}, "", "p.models:8000=http://10.1.0.5:8000!", ""},
		"serving says no":     {[]string{slice("s", pod("p", "10.1.0.5", "tff"))}, "", "p.models:8000=http://10.1.0.5:8000", ""},
		"odd and good beside": {[]string{sliceOf("s", "IPv4", two, `{"addresses":[]}`, bare)}, "", "10.1.0.5:8000", "url"},
	} {
		choice, err := readPortChoice(c.port)
		if err != nil {
			t.Fatal(err)
		}
		list, err := backendsOf(parsed(t, c.slices...), choice, backendTemplate{scheme: "http"})
		if got := show(list); got != c.want {
			t.Errorf("%s: found %q, want %q", name, got, c.want)
		}
		if (err == nil) != (c.fault == "") || err != nil && !strings.Contains(err.Error(), c.fault) {
			t.Errorf("%s: %v, want a fault about %q", name, err, c.fault)
		}
	}
}

const bare6 = `{"addresses":["fd00::5"]}`

func FuzzEvents(f *testing.F) {
	f.Add(`{"type":"ADDED","object":` + slice("vllm-a", pod("vllm-0", "10.1.0.5", "ttf")) + "}\n" + `{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"7"}}}`)
	f.Add(`{"type":"ERROR","object":{"code":410}}`)
	f.Add(`{"type":"ADDED","object":` + sliceOf("b", "IPv6", `{"port":70000},{"name":"http","port":-1}`, bare6) + "}")
	f.Fuzz(func(t *testing.T, text string) {
		s := &kubeSource{slices: make(map[string]*endpointSlice)}
		_ = readEvents(strings.NewReader(text), s.applyEvent) // errors are allowed
		list, _ := backendsOf(s.slices, s.port, backendTemplate{scheme: "http", config: backend.Config{}})
		ids := make(map[string]bool)
		for _, c := range list {
			if _, err := c.Complete(); ids[c.ID] || err != nil {
				t.Fatalf("found %+v", c)
			}
			ids[c.ID] = true
		}
	})
}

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
		{"", "", "decode decode decode ", 1}, // listing pods is forbidden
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
				got = append(got, strings.TrimSpace(fmt.Sprintln(b.ID, b.URL, b.Draining, b.PodNotReady, b.Role+b.Group+b.Lockstep)))
			}
			if fmt.Sprint(got) != fmt.Sprint(backends) {
				t.Fatalf("found %q, want %q", got, backends)
			}
		}
		const first = "a.models:8000 http://10.1.0.1:8000 false false decode"
		want(first)
		setPod("b", "", "Running", "fd00::2", "False")
		want(first, "b.models:8000 http://[fd00::2]:8000 false true")
		setPod("b", "", "Running", "fd00::2", "True")
		want(first, "b.models:8000 http://[fd00::2]:8000 false false")
		setPod("b", `,"deletionTimestamp":"2026-11-02T09:14:07Z"`, "Running", "fd00::2", "True")
		want(first, "b.models:8000 http://[fd00::2]:8000 true false")
		a.set("b", "")
		setPool(`"targetPorts":[{"number":1}]`) // would select every pod
		want(first)
		if lists := a.asked("limit="); lists != 1 {
			t.Errorf("the pods were listed %d times, want once", lists)
		}
		setPool("")
		want()
		setPool(selector + `"appProtocol":"kubernetes.io/h2c","targetPorts":[{"number":1},{"number":2}]`)
		want("a.models:1 h2c://10.1.0.1:1 false false decode", "a.models:2 h2c://10.1.0.1:2 false false decode")
		const one, two = "a.models:1 h2c://10.1.0.1:1 false false", "a.models:2 h2c://10.1.0.1:2 false false"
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

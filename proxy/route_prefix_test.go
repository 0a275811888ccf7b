package proxy

import (
	"net/http"
	"testing"
	"time"

	"kvca/proxy/request/setup"
)

const routePrefix = "/team-a/llama"

func TestPickerServesRoutesThatRemoveAPrefix(t *testing.T) {
	behindDataPlane(t, "every endpoint", func(f *virtualFleet, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.add("a", repeatsRequest)
		for path, e := range f.proxy.config().Endpoints {
			if e.Local == setup.NotLocal && e.Methods[0] == http.MethodPost {
				r := f.ask(routePrefix+path+"?q=1", `{"model":"m","messages":[],"prompt":"hi","input":"hi","inputs":"hi","token_ids":[1]}`)
				if !r.has(200, `"`+path+"?q=1 ") {
					f.Errorf("%s: %v", path, r)
				}
			}
		}
		f.want(f.request("GET", "http://gateway"+routePrefix+"/v1/responses/resp_1/input_items", ""), 200, "/v1/responses/resp_1/input_items ")
		f.want(f.request("GET", "http://gateway"+routePrefix+"/v1/models/m", ""), 200, `"m"`)
		f.want(f.ask(routePrefix+"/flush_cache", ""), 403, "operator_only")
		for _, path := range []string{"/nothing", "/", "/../x/v1/chat/completions", "/x%2Fv1/chat/completions"} {
			f.want(f.ask(routePrefix+path, chat("hi")), 404, "unknown_path")
		}
	})
	behindDataPlane(t, "--path-prefix is removed by the picker", func(f *virtualFleet, _ *dataPlane) {
		f.add("a", repeatsRequest)
		if r := f.ask("/llm"+chatPath, chat("hi")); !r.has(200, `"`+chatPath+" ") {
			f.Error(r)
		}
	}, with(func(c *rigConfig) { c.PathPrefixes = []string{"/llm"} }))
}

func TestMissingPathIsLearnedOnlyFromAPrefixThatIsServed(t *testing.T) {
	behindDataPlane(t, "chat", func(f *virtualFleet, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.add("a", http.NotFound).route(chatPath, delayed(time.Second, chatAnswer))
		f.add("lacking", http.NotFound)
		f.want(f.ask("/v1"+chatPath, chat("a prefix that no route removes")), 404)
		if lacking := f.pool.BackendsWithoutPath(chatPath); len(lacking) > 0 {
			f.Errorf("a client's mistake is held against %s", lacking[0].ID)
		}
		f.flood(40, 100*time.Millisecond, "", func(i int) <-chan reply { return f.begin(routePrefix+chatPath, chat(long(i, 2000))) })
		if lacking := f.pool.BackendsWithoutPath(chatPath); len(lacking) != 1 || lacking[0].ID != "lacking" {
			f.Errorf("%d backends count as lacking the path, want the one that does", len(lacking))
		}
	})
}

func TestPickerAnswersHealthChecksWithoutAKey(t *testing.T) {
	behindDataPlane(t, "with tenants", func(f *virtualFleet, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.openOperatorPorts()
		f.want(f.request("GET", "http://gateway/readiness", ""), 503, "no worker")
		f.add("a", status(418))
		for _, prefix := range []string{"", routePrefix} {
			for _, path := range []string{"/health", "/healthz", "/readyz", "/liveness", "/readiness"} {
				f.want(f.request("GET", "http://gateway"+prefix+path, ""), 200)
			}
			f.want(f.request("GET", "http://gateway"+prefix+"/health_generate", "", "Authorization", "salted-key"), 418)
		}
	}, withTenants, with(func(c *rigConfig) { c.Paths = []string{"/health_generate"} }))
}

package admin

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvca/proxy/request/setup"
)

var healthChecks = []string{"/healthz", "/readyz", "/health", "/health_generate", "/liveness", "/readiness"}

// openRoutes lists every request that needs less than Full access. It duplicates the route table on
// purpose, so that opening a route requires an edit here too.
var openRoutes = map[Level][]string{
	Public: append(getAndHead(healthChecks...), "GET /", "GET /page/"),
	Status: getAndHead("/metrics", "/cluster/status", "/backends", "/cache", "/live", "/workers", "/list_workers", "/get_loads"),
	Read: append(getAndHead("/decisions", "/requests", "/internal/kv-index", "/workers/x",
		"/model_info", "/get_model_info", "/server_info", "/get_server_info"), "POST /explain", "HEAD /", "HEAD /page/"),
}

func getAndHead(paths ...string) (requests []string) {
	for _, path := range paths {
		requests = append(requests, "GET "+path, "HEAD "+path)
	}
	return requests
}

func levelOf(request string) Level {
	method, target, _ := strings.Cut(request, " ")
	return LevelOf(httptest.NewRequest(method, target, nil))
}

// requestsOf returns a request for each method that a pattern matches.
func requestsOf(pattern string) []string {
	pattern = regexp.MustCompile(`\{.*\}`).ReplaceAllString(strings.TrimSuffix(pattern, "{$}"), "x")
	switch method, path, hasMethod := strings.Cut(pattern, " "); {
	case !hasMethod:
		return append(getAndHead(pattern), "POST "+pattern)
	case method == http.MethodGet:
		return getAndHead(path)
	}
	return []string{pattern}
}

func TestOnlyTheListedRoutesNeedLessThanFullAccess(t *testing.T) {
	want := make(map[string]Level)
	for level, requests := range openRoutes {
		for _, request := range requests {
			want[request] = level
		}
	}
	var served []string
	for _, route := range new(API).routes() {
		served = append(served, requestsOf(route.pattern)...)
	}
	for _, request := range served {
		if _, isOpen := want[request]; !isOpen {
			want[request] = Full
		}
	}
	for request, level := range want {
		if got := levelOf(request); got != level || !slices.Contains(served, request) {
			t.Errorf("%s has the level %d, want a route with the level %d", request, got, level)
		}
	}
}

// The node serves the paths of setup.IsHealthPath before it checks the access level.
func TestOnlyPublicRoutesAreHealthPaths(t *testing.T) {
	for _, route := range new(API).routes() {
		path := route.pattern[strings.Index(route.pattern, "/"):]
		if setup.IsHealthPath(path) != slices.Contains(healthChecks, path) {
			t.Errorf("%s: IsHealthPath is %t", route.pattern, setup.IsHealthPath(path))
		}
	}
}

func TestAnotherSpellingOfAPathLowersNoLevel(t *testing.T) {
	for request, want := range map[string]Level{
		"GET /%63onfig":           Full,
		"GET /keys?to=/metrics":   Full,
		"GET /debug/pprof/heap":   Full,
		"POST /metrics":           Full,
		"POST /page/../backends":  Full,
		"GET /page/../config":     Read, // only a redirect
		"GET /requests/../health": Read,
		"GET /no-such-route":      Read,
	} {
		if got := levelOf(request); got != want {
			t.Errorf("%s has the level %d, want %d", request, got, want)
		}
	}
}

package main

import (
	"context"
	"encoding/json"
	"go/ast"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/http/httptest"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/dashboard"
	"kvca/proxy/status/requestlog"
	"kvca/router/plan"
)

// adminAnswer is a response of a node's admin API.
type adminAnswer struct {
	status    int
	mediaType string
	body      []byte
}

func (r *running) askAdmin(t *testing.T, method, target, body string) adminAnswer {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, r.AdminURL()+target, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	response, err := r.Client.Transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	mediaType, _, _ := mime.ParseMediaType(response.Header.Get("Content-Type")) // empty without a body
	return adminAnswer{response.StatusCode, mediaType, text}
}

var (
	routeLiteral = regexp.MustCompile(`^"(?:[A-Z]+ )?(/[\w/.{}-]*)(?:\{\$\})?"$`)
	pathWildcard = regexp.MustCompile(`\{[\w.]+\}`)
)

// A ServeMux can't list its routes, so the test requests every path that occurs in the source or in
// the OpenAPI file.
func TestOpenAPIHasTheRoutesOfTheAdminAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	documented := make(map[string]bool)
	paths := make(map[string]bool)
	for route := range readOpenAPI(t).operations() {
		route = pathWildcard.ReplaceAllString(route, "x")
		documented[route] = true
		paths[strings.Fields(route)[1]] = true
	}
	for _, files := range parsePackages(t, "proxy", "cmd/kvca/node") {
		for _, file := range files {
			addPathLiterals(paths, file)
		}
	}
	n := run(t, nil)
	for path := range paths {
		for _, method := range []string{"GET", "POST", "PUT", "PATCH", "DELETE"} {
			// Go's profiles take any method, and /workers/ is /workers/{worker} without a worker.
			if strings.HasPrefix(path, "/debug/pprof/") && method != "GET" || path == "/workers/" {
				continue
			}
			a := n.askAdmin(t, method, path, "")
			isMissing := a.status == http.StatusNotFound && a.mediaType != "application/json"
			served := !isMissing && a.status != http.StatusMethodNotAllowed && a.status/100 != 3
			if route := method + " " + path; served != documented[route] {
				t.Errorf("%s: served %t (status %d), in %s %t", route, served, a.status, openAPIFile, documented[route])
			}
		}
	}
}

// addPathLiterals adds the strings that are paths or ServeMux patterns, with x for each wildcard.
func addPathLiterals(paths map[string]bool, file *ast.File) {
	for node := range ast.Preorder(file) {
		literal, ok := node.(*ast.BasicLit)
		if !ok {
			continue
		}
		if match := routeLiteral.FindStringSubmatch(literal.Value); match != nil {
			paths[pathWildcard.ReplaceAllString(match[1], "x")] = true
		}
	}
}

// adminCall is a request for an operation. An empty target is the operation's path.
type adminCall struct {
	operation, target, body string
	status                  int
}

// adminCalls use each operation, in this order. Added backends are at url.
func adminCalls(url string) []adminCall {
	added := `{"id":"extra","url":"` + url + `","weight":2,"models":["other"],"cache_tokens":1000,"slots":1,` +
		`"kind":"provider","events":"","zone":"a","lockstep":"host","group":"next","role":"both","kv_transfer":"sglang","bootstrap_port":8998}`
	return []adminCall{
		{"GET /", "", "", 200},
		{"GET /healthz", "", "", 200},
		{"GET /readyz", "", "", 200},
		{"GET /metrics", "", "", 200},
		{"GET /debug/pprof/", "", "", 200},
		{"GET /cluster/status", "", "", 200},
		{"GET /backends", "", "", 200},
		{"POST /explain", "/explain?tenant=unknown", aChat, 200},
		{"POST /explain", "/explain?endpoint=/unknown", aChat, 400},
		{"GET /internal/kv-index", "", "", 200},
		{"GET /internal/kv-index", "/internal/kv-index?limit=0", "", 400},
		{"GET /internal/kv-index", "/internal/kv-index?worker=unknown", "", 404},
		{"GET /cache", "", "", 200},
		{"GET /cache", "/cache?series=some", "", 400},
		{"GET /live", "/live?scope=cluster", "", 200},
		{"GET /live", "/live?scope=unknown", "", 400},
		{"GET /config", "/config", "", 200},
		{"GET /decisions", "/decisions?details=true", "", 200},
		{"GET /decisions", "/decisions?limit=0", "", 400},
		{"GET /requests", "/requests?model=sim", "", 200},
		{"GET /requests", "/requests?main_delay=unknown", "", 400},
		{"GET /keys", "", "", 200},
		{"GET /keys-file", "", "", 404},
		{"POST /keys", "", `{"tenant":"unknown","note":"Ann","expires":"2999-01-31"}`, 404},
		{"POST /keys", "", "", 400},
		{"DELETE /keys/{key}", "/keys/5c1e09b7", "", 404},
		{"POST /keys/{key}/restore", "/keys/5c1e09b7/restore", "", 404},
		{"POST /record", "", "{}", 200},
		{"POST /record", "", "", 400},
		{"GET /liveness", "", "", 200},
		{"GET /health", "", "", 200},
		{"GET /readiness", "", "", 200},
		{"GET /workers", "", "", 200},
		{"GET /list_workers", "", "", 200},
		{"GET /get_loads", "", "", 200},
		{"GET /model_info", "", "", 200},
		{"GET /model_info", "/model_info?model=unknown", "", 503},
		{"GET /server_info", "", "", 200},
		{"POST /flush_cache", "", "", 200},
		{"POST /backends", "", added, 201},
		{"POST /backends", "", added, 409},
		{"POST /backends", "", "", 400},
		{"GET /workers/{worker}", "/workers/extra", "", 200},
		{"POST /backends/{id}/drain", "/backends/extra/drain", "", 204},
		{"POST /backends/{id}/undrain", "/backends/extra/undrain", "", 204},
		{"DELETE /backends/{id}", "/backends/extra", "", 204},
		{"DELETE /backends/{id}", "/backends/extra", "", 404},
		{"POST /backends/{id}/drain", "/backends/extra/drain", "", 404},
		{"POST /backends/{id}/undrain", "/backends/extra/undrain", "", 404},
		{"GET /workers/{worker}", "/workers/extra", "", 404},
		{"POST /workers", "", `{"url":"` + url + `","worker_type":"regular","bootstrap_port":0}`, 200},
		{"POST /workers", "", "", 400},
		{"POST /flush_cache", "", "", 502},
		{"DELETE /workers/{worker}", "/workers/" + strings.TrimPrefix(url, "http://"), "", 200},
		{"DELETE /workers/{worker}", "/workers/extra", "", 404},
		{"POST /add_worker", "/add_worker?url=" + url, "", 200},
		{"POST /add_worker", "", "", 400},
		{"POST /remove_worker", "/remove_worker?url=" + url, "", 200},
		{"POST /remove_worker", "/remove_worker?url=" + url, "", 404},
	}
}

// filledAnswers maps schema names to the Go types of responses. With all their fields filled in,
// the types show the fields that a node returns only in rare states.
var filledAnswers = map[string]reflect.Type{
	"Status":         reflect.TypeFor[clusterstatus.Status](),
	"Backend":        reflect.TypeFor[backend.Status](),
	"InForce":        reflect.TypeFor[node.InForce](),
	"KeyList":        reflect.TypeFor[node.KeyList](),
	"KeyChange":      reflect.TypeFor[node.KeyChange](),
	"NewKey":         reflect.TypeFor[node.KeyRequest](),
	"EngineResult":   reflect.TypeFor[control.Result](),
	"KVIndexPage":    reflect.TypeFor[kvlookup.Page](),
	"Second":         reflect.TypeFor[dashboard.Second](),
	"RecentDecision": reflect.TypeFor[dashboard.Decision](),
	"RequestList":    reflect.TypeFor[requestlog.List](),
	"Explanation": reflect.TypeFor[struct {
		plan.Decision
		CachedTokens map[string]kvlookup.Predictions `json:"cached_tokens,omitempty"`
		Room         int                             `json:"room,omitempty"`
	}](),
}

func TestOpenAPIHasTheFieldsOfResponses(t *testing.T) {
	longtest.SkipIfShort(t)
	api := readOpenAPI(t)
	operations := api.operations()
	uncalled := maps.Clone(operations)
	collectAnswers(t, func(call adminCall, a adminAnswer) {
		o := operations[call.operation]
		if o == nil {
			t.Fatalf("%s lacks %s", openAPIFile, call.operation)
		}
		maps.DeleteFunc(uncalled, func(_ string, other *operation) bool { return other == o })
		api.checkCall(t, o, call, a)
	})
	for name, goType := range filledAnswers {
		api.check(t, name, api.Components.Schemas[name], filledJSON(t, goType))
	}
	api.check(t, "Live", api.Components.Schemas["Live"], liveWithSilentPeer(t))
	for _, route := range slices.Sorted(maps.Keys(uncalled)) {
		t.Errorf("adminCalls lacks %s", route)
	}
	for name, s := range api.Components.Schemas {
		s.reportUnseen(t, name)
	}
}

// collectAnswers makes adminCalls at a node that has served a request, and asks a node without
// backends for its readiness.
func collectAnswers(t *testing.T, use func(adminCall, adminAnswer)) {
	t.Helper()
	ask := func(n *running, call adminCall) {
		method, target, _ := strings.Cut(call.operation, " ")
		if call.target != "" {
			target = call.target
		}
		a := n.askAdmin(t, method, target, call.body)
		if a.status != call.status {
			t.Fatalf("%s %s: status %d, want %d: %s", method, target, a.status, call.status, a.body)
		}
		use(call, a)
	}
	n := run(t, simulated)
	n.Chat(t, aChat)
	awaitModelTraffic(t, n)
	for _, call := range adminCalls(failingEngine(t)) {
		ask(n, call)
	}
	ask(run(t, nil), adminCall{"GET /readiness", "", "", 503})
}

// awaitModelTraffic waits until the second in which the first request ran is over, so that /live
// lists its model.
func awaitModelTraffic(t *testing.T, n *running) {
	t.Helper()
	for end := time.Now().Add(waitLimit); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if strings.Contains(string(n.askAdmin(t, "GET", "/live", "").body), `"sim"`) {
			return
		}
	}
	t.Fatal("/live does not list the model")
}

// liveWithSilentPeer returns the decoded response of /live at a node whose peer does not respond.
func liveWithSilentPeer(t *testing.T) any {
	t.Helper()
	history := dashboard.NewHistory(dashboard.HistoryConfig{
		AskPeers: func(context.Context, uint16) map[string][]byte { return map[string][]byte{"gw-2": nil} },
	})
	w := httptest.NewRecorder()
	history.ServeLive(w, httptest.NewRequest(http.MethodGet, "/live?scope=cluster", nil))
	return decodeAny(t, w.Body.Bytes())
}

// failingEngine returns the URL of a healthy engine that fails every POST.
func failingEngine(t *testing.T) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusInternalServerError)
		}
		io.WriteString(w, `{"data":[{"id":"other"}]}`)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// checkCall checks a response's status, media type and fields, and the body of an accepted request.
func (api *openAPI) checkCall(t *testing.T, o *operation, call adminCall, a adminAnswer) {
	t.Helper()
	where := call.operation + " " + strconv.Itoa(a.status)
	response, hasStatus := o.Responses[strconv.Itoa(a.status)]
	media, hasMedia := response.Content[a.mediaType]
	if !hasStatus || !hasMedia && len(a.body) > 0 {
		t.Errorf("%s lacks %s with %s", openAPIFile, where, a.mediaType)
		return
	}
	if a.mediaType == "application/json" {
		api.check(t, where, media.Schema, decodeAny(t, a.body))
	}
	if call.body != "" && a.status/100 == 2 {
		api.check(t, "request of "+where, o.RequestBody.Content["application/json"].Schema, decodeAny(t, []byte(call.body)))
	}
}

func decodeAny(t *testing.T, text []byte) (value any) {
	t.Helper()
	if err := json.Unmarshal(text, &value); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return value
}

// filledJSON returns the decoded JSON of a value of the type, with every field set.
func filledJSON(t *testing.T, goType reflect.Type) any {
	t.Helper()
	value := reflect.New(goType)
	fill(value.Elem())
	text, err := json.Marshal(value.Interface())
	if err != nil {
		t.Fatal(err)
	}
	return decodeAny(t, text)
}

// fill sets every field that JSON shows. Lists and maps get one element.
func fill(v reflect.Value) {
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(1, 0)))
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		v.SetBytes([]byte(`"text"`))
	case v.Kind() == reflect.Struct:
		for field, value := range v.Fields() {
			if (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-" {
				fill(value)
			}
		}
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case v.Kind() == reflect.Map:
		element := reflect.New(v.Type().Elem()).Elem()
		fill(element)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), element)
	case v.Kind() == reflect.String:
		v.SetString("text")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.CanFloat():
		v.SetFloat(0.5)
	}
}

package admin

import (
	"net/http"
	"net/http/pprof"
	"sync"

	"kvca/proxy/admin/workers"
	"kvca/proxy/backend/control"
	"kvca/proxy/status/dashboard"
)

// Level is the access that a caller needs for a route. A caller who may use one level may also use
// the lower ones.
type Level uint8

const (
	// Public routes need no token: the health checks, and the dashboard's static files.
	Public Level = iota + 1
	// Status routes reveal no single request or prompt, and no setting of an engine. They need the
	// read-only token. If the node has no token, every host may use them.
	Status
	// Read routes change nothing. They need the read-only token. If the node has no token, other
	// hosts may use them only under --admin-open.
	Read
	// Full routes change something, slow the node down, or quote its files. They need the admin
	// token. If the node has no token, only its own host may use them.
	Full
)

// route is a pattern of http.ServeMux with its level. A pattern with GET also matches HEAD.
type route struct {
	pattern string
	level   Level
	serve   http.HandlerFunc // nil if this node lacks the feature
}

// routes lists every route of the admin API. The rows have no field names, so that a row without a
// level does not compile.
func (a *API) routes() []route {
	w := &workers.API{Pool: a.Pool, Ready: a.Ready, Add: a.add, Remove: a.remove}
	var page http.HandlerFunc
	if a.Live != nil {
		page = dashboard.Handler().ServeHTTP
	}
	routes := []route{
		{"GET /healthz", Public, a.healthz},
		{"GET /readyz", Public, a.readyz},
		{"GET /metrics", Status, MetricsHandler(a.Gatherer).ServeHTTP},
		{"GET /cluster/status", Status, a.Status},
		{"GET /cache", Status, a.Cache},
		{"GET /internal/kv-index", Read, a.kvIndex},
		{"POST /explain", Read, a.Explain},
		{"GET /config", Full, a.InForce},
		{"POST /record", Full, a.Record},

		{"GET /backends", Status, a.backends},
		{"POST /backends", Full, a.addBackend},
		{"DELETE /backends/{id}", Full, a.change(a.remove)},
		{"POST /backends/{id}/drain", Full, a.change(a.drain)},
		{"POST /backends/{id}/undrain", Full, a.undrain},

		{"GET /keys", Full, optional(a.Keys, KeyHandlers.List)},
		{"GET /keys-file", Full, optional(a.Keys, KeyHandlers.Export)},
		{"POST /keys", Full, optional(a.Keys, KeyHandlers.Create)},
		{"DELETE /keys/{key}", Full, optional(a.Keys, KeyHandlers.Revoke)},
		{"POST /keys/{key}/restore", Full, optional(a.Keys, KeyHandlers.Restore)},

		{"GET /{$}", Public, page},
		{"GET /page/", Public, page},
		{"HEAD /{$}", Read, page},
		{"HEAD /page/", Read, page},
		{"GET /live", Status, optional(a.Live, (*dashboard.History).ServeLive)},
		{"GET /decisions", Read, optional(a.Live, (*dashboard.History).ServeDecisions)},
		{"GET /requests", Read, optional(a.Live, (*dashboard.History).ServeRequests)},

		// The routes of sglang-router and vllm-router.
		{"GET /liveness", Public, workers.Liveness},
		{"GET /health", Public, w.Health},
		{"GET /readiness", Public, w.Readiness},
		{"GET /health_generate", Public, w.Readiness},
		{"GET /workers", Status, workers.Serve(w.List)},
		{"GET /list_workers", Status, workers.Serve(w.ListURLs)},
		{"GET /get_loads", Status, workers.Serve(w.Loads)},
		{"GET /workers/{worker...}", Read, workers.Serve(w.Get)},
		{"GET /model_info", Read, workers.Serve(w.ModelInfo)},
		{"GET /get_model_info", Read, workers.Serve(w.ModelInfo)},
		{"GET /server_info", Read, workers.Serve(w.ServerInfo)},
		{"GET /get_server_info", Read, workers.Serve(w.ServerInfo)},
		{"POST /workers", Full, workers.Serve(w.AddByBody)},
		{"POST /add_worker", Full, workers.Serve(w.AddByQuery)},
		{"DELETE /workers/{worker...}", Full, workers.Serve(w.RemoveByPath)},
		{"POST /remove_worker", Full, workers.Serve(w.RemoveByQuery)},
	}
	for path := range control.Commands {
		routes = append(routes, route{"POST " + path, Full, a.command})
	}
	for name, profile := range map[string]http.HandlerFunc{
		"": pprof.Index, "cmdline": pprof.Cmdline, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace,
	} {
		routes = append(routes, route{"/debug/pprof/" + name, Full, refuseCrossSite(profile)})
	}
	return routes
}

// optional binds a method to its receiver. It returns nil if the receiver is nil.
func optional[T comparable](receiver T, method func(T, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	var none T
	if receiver == none {
		return nil
	}
	return func(w http.ResponseWriter, r *http.Request) { method(receiver, w, r) }
}

// Handler returns the handler of all routes. It must not be reachable for clients.
func (a *API) Handler() http.Handler {
	mux := http.NewServeMux()
	for _, route := range a.routes() {
		if route.serve != nil {
			mux.Handle(route.pattern, route.serve)
		}
	}
	// A web page that an operator looks at must not change anything here.
	return http.NewCrossOriginProtection().Handler(mux)
}

// leveled is an entry of the levels mux, which is only searched and never serves.
type leveled struct {
	http.Handler
	level Level
}

// levels matches requests exactly as Handler does.
var levels = sync.OnceValue(func() *http.ServeMux {
	mux := http.NewServeMux()
	for _, route := range new(API).routes() {
		mux.Handle(route.pattern, leveled{level: route.level})
	}
	return mux
})

// LevelOf returns the level of a request's route. A request that matches no route gets only an
// error or a redirect. Its level is Read for GET and HEAD, and Full for other methods.
func LevelOf(r *http.Request) Level {
	handler, _ := levels().Handler(r)
	if route, ok := handler.(leveled); ok {
		return route.level
	}
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		return Read
	}
	return Full
}

// Package workers serves the routes by which scripts for sglang-router and vllm-router watch and
// change a fleet. Those routers call a backend a worker. Where their answers differ, an answer here
// has the members of both.
package workers

import (
	"cmp"
	"io"
	"net/http"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
)

// API serves the routes. Only the probes may be open to clients.
type API struct {
	Pool *backend.Pool
	// Ready reports whether the node takes requests.
	Ready func() bool
	// Add and Remove change the fleet on all nodes. They fail as the pool's methods do.
	Add    func(backend.Config) error
	Remove func(id string) error
}

// Paths lists the routes that change the fleet, or reveal its addresses or settings. Everything below
// /workers/ does too.
var Paths = []string{
	"/workers", "/list_workers", "/add_worker", "/remove_worker", "/get_loads",
	"/model_info", "/get_model_info", "/server_info", "/get_server_info",
}

// Register adds all routes to mux.
func (a *API) Register(mux *http.ServeMux) {
	mux.HandleFunc("GET /liveness", liveness)
	mux.HandleFunc("GET /health", a.health)
	mux.HandleFunc("GET /readiness", a.readiness)
	mux.HandleFunc("GET /health_generate", a.readiness)
	for pattern, serve := range map[string]route{
		"GET /workers": a.list, "POST /workers": a.add, "GET /workers/{worker...}": a.get, "DELETE /workers/{worker...}": a.remove,
		"GET /list_workers": a.listURLs, "POST /add_worker": a.addByQuery, "POST /remove_worker": a.removeByQuery,
		"GET /get_loads":  a.loads,
		"GET /model_info": a.modelInfo, "GET /get_model_info": a.modelInfo,
		"GET /server_info": a.serverInfo, "GET /get_server_info": a.serverInfo,
	} {
		mux.Handle(pattern, serve)
	}
}

// route answers with a string as text, and with any other value as JSON.
type route func(*http.Request) (any, error)

func (serve route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	answer, err := serve(r)
	text, isText := answer.(string)
	switch {
	case err != nil:
		apierror.From(err).Write(w, apierror.TGI, "") // a flat error with a code, as both routers have
	case isText:
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, text)
	default:
		apierror.WriteJSON(w, http.StatusOK, answer)
	}
}

// worker is a backend as the routers list it. Priority and Cost are their defaults.
type worker struct {
	ID             string            `json:"id"`
	URL            string            `json:"url"`
	ModelID        string            `json:"model_id"`
	WorkerType     string            `json:"worker_type"`
	IsHealthy      bool              `json:"is_healthy"`
	Load           int64             `json:"load"` // requests
	ConnectionMode string            `json:"connection_mode"`
	Priority       int               `json:"priority"`
	Cost           float64           `json:"cost"`
	Metadata       map[string]string `json:"metadata"`
	NoHealthCheck  bool              `json:"disable_health_check"`
}

const regular = "regular" // the worker_type of an engine without a role

func (a *API) describe(s backend.Status) worker {
	w := worker{
		ID: s.ID, URL: s.URL, ModelID: "unknown", WorkerType: s.Role, IsHealthy: s.Health == "healthy", Load: s.Active,
		ConnectionMode: "HTTP", Priority: 50, Cost: 1, Metadata: map[string]string{},
	}
	if s.Role == "both" {
		w.WorkerType = regular
	}
	if i := slices.IndexFunc(s.Models, func(model string) bool { return a.Pool.Adapter(model) == "" }); i >= 0 {
		w.ModelID = s.Models[i]
		w.Metadata["served_model_name"] = w.ModelID
	}
	return w
}

func (a *API) list(*http.Request) (any, error) {
	list, stats := []worker{}, map[string]int{"prefill_count": 0, "decode_count": 0, "regular_count": 0}
	for _, s := range a.Pool.Status() {
		w := a.describe(s)
		list = append(list, w)
		stats[w.WorkerType+"_count"]++
	}
	return map[string]any{"workers": list, "total": len(list), "stats": stats}, nil
}

func (a *API) listURLs(*http.Request) (any, error) {
	urls := []string{}
	for _, b := range a.Pool.Backends() {
		urls = append(urls, b.Config().URL)
	}
	return map[string]any{"urls": urls}, nil
}

func (a *API) loads(*http.Request) (any, error) {
	list := []any{}
	for _, s := range a.Pool.Status() {
		list = append(list, map[string]any{"worker": s.URL, "load": s.Active})
	}
	return map[string]any{"workers": list}, nil
}

func (a *API) get(r *http.Request) (any, error) {
	b, err := a.find(r.PathValue("worker"))
	if err != nil {
		return nil, err
	}
	return a.describe(b.Status()), nil
}

// find returns the backend with that ID or URL, or a 404.
func (a *API) find(name string) (*backend.Backend, error) {
	if b := cmp.Or(a.Pool.Get(name), a.Pool.WithURL(name)); b != nil {
		return b, nil
	}
	return nil, &apierror.Error{
		Status: http.StatusNotFound, Code: "backend_not_found",
		Message: "No worker has the ID or URL " + apierror.Quote(name) + ". GET /workers lists them; a URL in a path must be percent-encoded.",
	}
}

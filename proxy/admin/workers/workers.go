// Package workers serves the routes by which scripts for sglang-router and vllm-router watch and
// change a fleet. Those routers call a backend a worker. Where their responses differ, a response
// here has the fields of both.
package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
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

// Paths lists the routes that change the fleet, or reveal its addresses or settings. Everything
// below /workers/ does too.
var Paths = []string{
	"/workers", "/list_workers", "/add_worker", "/remove_worker", "/get_loads",
	"/model_info", "/get_model_info", "/server_info", "/get_server_info",
}

// Serve makes a handler of one of API's methods. It writes a string as text, and any other value
// as JSON.
func Serve(method func(*http.Request) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		response, err := method(r)
		text, isText := response.(string)
		switch {
		case err != nil:
			// Both routers send a flat error with a code.
			apierror.From(err).Write(w, apierror.TGI, "")
		case isText:
			w.Header().Set("Content-Type", "text/plain; charset=utf-8")
			_, _ = io.WriteString(w, text)
		default:
			apierror.WriteJSON(w, http.StatusOK, response)
		}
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

// List lists the backends.
func (a *API) List(*http.Request) (any, error) {
	list, stats := []worker{}, map[string]int{"prefill_count": 0, "decode_count": 0, "regular_count": 0}
	for _, s := range a.Pool.Status() {
		w := a.describe(s)
		list = append(list, w)
		stats[w.WorkerType+"_count"]++
	}
	return map[string]any{"workers": list, "total": len(list), "stats": stats}, nil
}

// ListURLs lists the backends' URLs.
func (a *API) ListURLs(*http.Request) (any, error) {
	urls := []string{}
	for _, b := range a.Pool.Backends() {
		urls = append(urls, b.Config().URL)
	}
	return map[string]any{"urls": urls}, nil
}

// Loads lists each backend's load.
func (a *API) Loads(*http.Request) (any, error) {
	list := []any{}
	for _, s := range a.Pool.Status() {
		list = append(list, map[string]any{"worker": s.URL, "load": s.Active})
	}
	return map[string]any{"workers": list}, nil
}

// Get describes the backend that the path specifies.
func (a *API) Get(r *http.Request) (any, error) {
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

// maxBodyBytes bounds the description of a worker.
const maxBodyBytes = 1 << 20

// change is the response to an addition or a removal, which is complete by then.
type change struct {
	Success  bool   `json:"success"`
	Status   string `json:"status"`
	WorkerID string `json:"worker_id"`
	URL      string `json:"url"`
	Location string `json:"location"`
	Message  string `json:"message"`
}

func changed(verb string, c backend.Config) change {
	return change{
		Success: true, Status: "accepted", WorkerID: c.ID, URL: c.URL, Location: "/workers/" + url.PathEscape(c.ID),
		Message: "Successfully " + verb + " worker: " + c.URL,
	}
}

// AddByBody adds the backend that the body describes. It ignores the fields that tune those
// routers. The engine itself lists its models.
func (a *API) AddByBody(r *http.Request) (any, error) {
	var w struct {
		URL           string `json:"url"`
		WorkerType    string `json:"worker_type"`
		BootstrapPort int    `json:"bootstrap_port"`
		APIKey        string `json:"api_key"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(nil, r.Body, maxBodyBytes)).Decode(&w); err != nil {
		return nil, apierror.FromDecoder(err, `{"url": "http://HOST:PORT"}`)
	}
	c := backend.Config{URL: w.URL, BootstrapPort: w.BootstrapPort, APIKey: w.APIKey}
	if w.WorkerType != regular {
		c.Role = w.WorkerType
	}
	return a.addBackend(r.Context(), c)
}

// AddByQuery adds the backend that the query specifies.
func (a *API) AddByQuery(r *http.Request) (any, error) {
	query := r.URL.Query()
	done, err := a.addBackend(r.Context(), backend.Config{URL: query.Get("url"), APIKey: query.Get("api_key")})
	return done.Message, err
}

// addBackend returns once the engine has been checked, so that the next request can use it. Adding
// a URL again changes nothing: a restarted engine registers again.
func (a *API) addBackend(ctx context.Context, c backend.Config) (change, error) {
	if c.APIKey != "" {
		return change{}, apierror.BadRequest("invalid_backend",
			"Nodes do not share the engines' API keys: list this worker with api_key_file in the configuration, or in a file of --discover.", "api_key")
	}
	c, err := c.Complete()
	if err == nil && a.Pool.WithURL(c.URL) == nil {
		err = a.Add(c)
	}
	b := a.Pool.WithURL(c.URL)
	if b == nil || err != nil && !errors.Is(err, backend.ErrExists) {
		return change{}, apierror.BadRequest("invalid_backend", apierror.Sentence(cmp.Or(err, backend.ErrUnknown)), "")
	}
	b.AwaitFirstCheck(ctx)
	return changed("added", b.Config()), nil
}

// RemoveByPath removes the backend that the path specifies.
func (a *API) RemoveByPath(r *http.Request) (any, error) {
	return a.removeBackend(r.PathValue("worker"))
}

// RemoveByQuery removes the backend that the query specifies.
func (a *API) RemoveByQuery(r *http.Request) (any, error) {
	done, err := a.removeBackend(r.URL.Query().Get("url"))
	return done.Message, err
}

func (a *API) removeBackend(name string) (change, error) {
	b, err := a.find(name)
	if err != nil {
		return change{}, err
	}
	return changed("removed", b.Config()), a.Remove(b.ID())
}

// infoTimeout bounds the wait for an engine's description. SGLang asks its scheduler for it.
const infoTimeout = 30 * time.Second

// ModelInfo describes an engine's model, even if the engine lacks that route.
func (a *API) ModelInfo(r *http.Request) (any, error) {
	b := a.chooseBackend(r)
	if b == nil {
		return nil, apierror.Unavailable("no_backend", "No healthy worker serves the model. GET /workers lists them.")
	}
	info, err := readInfo(r, b)
	if err == nil && len(info) == 0 {
		model := a.describe(b.Status()).ModelID
		info = map[string]any{"model_path": model, "served_model_name": model}
	}
	return info, err
}

// ServerInfo returns an engine's settings, as vllm-router does, and sglang-router's own fields.
func (a *API) ServerInfo(r *http.Request) (any, error) {
	info := map[string]any{"router_manager": true, "routers_count": 1, "workers_count": len(a.Pool.All())}
	b := a.chooseBackend(r)
	if b == nil {
		return info, nil
	}
	own, err := readInfo(r, b)
	maps.Copy(info, own)
	return info, err
}

// chooseBackend returns the first available backend, of ?model= if that is given, or nil.
func (a *API) chooseBackend(r *http.Request) *backend.Backend {
	list := a.Pool.All()
	if model := r.URL.Query().Get("model"); model != "" {
		list, _ = a.Pool.Model(a.Pool.ListedName(model))
	}
	for _, facts := range list {
		if facts.Standing() == fleet.Available {
			return a.Pool.Of(facts)
		}
	}
	return nil
}

// readInfo reads the request's route at the engine, with or without "get_", and removes secrets. It
// returns nil if the engine has neither.
func readInfo(r *http.Request, b *backend.Backend) (info map[string]any, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), infoTimeout)
	defer cancel()
	other := "/get_" + r.URL.Path[1:]
	if name, found := strings.CutPrefix(r.URL.Path, "/get_"); found {
		other = "/" + name
	}
	for _, path := range []string{r.URL.Path, other} {
		status, err := b.GetJSON(ctx, path, &info)
		if status == http.StatusNotFound {
			continue
		}
		if err != nil {
			return nil, &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: apierror.Sentence(err)}
		}
		removeSecrets(info, b.Config().APIKey)
		break
	}
	return info, nil
}

// secretName matches the names of settings that hold credentials, also inside a command line.
var secretName = regexp.MustCompile(`(?i)api[_-]?key|secret|password|(hf|auth|access)[_-]token`)

// removeSecrets returns decoded JSON with null for each credential. It changes objects and lists in
// place. SGLang's description has all its flags, its own key among them.
func removeSecrets(value any, key string) any {
	switch v := value.(type) {
	case string:
		if key != "" && strings.Contains(v, key) || secretName.MatchString(v) {
			return nil
		}
	case []any:
		for i, element := range v {
			v[i] = removeSecrets(element, key)
			if element != nil && v[i] == nil {
				return nil // a flag's value follows its name
			}
		}
	case map[string]any:
		for name, member := range v {
			v[name] = removeSecrets(member, key)
			if secretName.MatchString(name) {
				v[name] = nil
			}
		}
	}
	return value
}

// Liveness reports that the process runs.
func Liveness(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "OK") }

// Health needs no backend: start scripts wait for it before they add the first one.
func (a *API) Health(w http.ResponseWriter, r *http.Request) {
	switch {
	case a.Pool.HasPassed(r.Header):
		http.Error(w, "this gateway is its own backend", http.StatusLoopDetected)
	case !a.Ready():
		http.Error(w, "not ready", http.StatusServiceUnavailable)
	default:
		Liveness(w, r)
	}
}

// Readiness needs a model that can be routed. It asks no engine.
func (a *API) Readiness(w http.ResponseWriter, _ *http.Request) {
	all, healthy := a.Pool.All(), 0
	for _, b := range all {
		if b.Standing() == fleet.Available {
			healthy++
		}
	}
	answer := map[string]any{"status": "not_ready", "healthy_workers": healthy, "total_workers": len(all)}
	status := http.StatusServiceUnavailable
	switch {
	case !a.Ready():
		answer["reason"] = "the node is starting or draining"
	case healthy == 0:
		answer["reason"] = "no worker is healthy"
	case !a.Pool.CanRoute():
		answer["reason"] = "the healthy workers list no model, or lack their prefill or decode worker"
	default:
		answer["status"] = "ready"
		status = http.StatusOK
	}
	apierror.WriteJSON(w, status, answer)
}

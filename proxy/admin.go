package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/dashboard"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/workers"
	"kvca/proxy/kvlookup"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// AdminConfig is what the admin API shows and changes.
type AdminConfig struct {
	Proxy  *Proxy
	Map    *blockmap.Map
	Ledger *ledger.Ledger
	// Gatherer gives the metrics.
	Gatherer prometheus.Gatherer
	// Live is what the page shows of the last minutes; nil for no page.
	Live *dashboard.History
	// Awaits says whether the node still looks for its first backends; nil for no.
	Awaits func() bool
	// Draining says whether the node is on its way out: it then reports not ready.
	Draining func() bool
	// Cluster is the cluster that the node is in; nil for a node that is alone.
	Cluster Cluster
	// KVIndex is the node's KV index; nil for none.
	KVIndex *kvlookup.Client
	// Client and Admin are where the node serves.
	Client, Admin string
	// Boot identifies this run of the process.
	Boot string
	// Discovery describes the node's discovery sources; nil for none.
	Discovery func() []state.SourceStatus
	// LacksBackends says why the node can't serve what its peers serve, or returns ""; nil for never.
	LacksBackends func() string
}

// admin serves the admin API. It must not be reachable for clients.
type admin struct {
	AdminConfig
	pool *backend.Pool
}

// NewAdmin makes the handler of the admin listener.
func NewAdmin(c AdminConfig) http.Handler {
	a := &admin{AdminConfig: c, pool: c.Proxy.pool}
	if a.Cluster == nil {
		a.Cluster = &singleNode{state.Member{Name: c.Proxy.config().Node, State: "alive", Boot: c.Boot, Link: "self", Client: c.Client, Admin: c.Admin}, a.pool}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", a.healthz)
	mux.HandleFunc("GET /readyz", a.readyz)
	mux.Handle("GET /metrics", metricsHandler(c.Gatherer))
	mux.HandleFunc("GET /cluster/status", a.status)
	mux.HandleFunc("GET /backends", a.backends)
	mux.HandleFunc("POST /backends", a.addBackend)
	mux.HandleFunc("DELETE /backends/{id}", a.change(a.remove))
	mux.HandleFunc("POST /backends/{id}/drain", a.setDrained(true, a.pool.Drain))
	mux.HandleFunc("POST /backends/{id}/undrain", a.setDrained(false, a.pool.Undrain))
	mux.HandleFunc("POST /explain", a.explain)
	mux.HandleFunc("GET /internal/kv-index", a.kvIndex)
	(&workers.API{Pool: a.pool, Ready: a.ready, Add: a.add, Remove: a.remove}).Register(mux)
	for path := range control.Commands {
		mux.HandleFunc("POST "+path, a.command)
	}
	if c.Live != nil {
		mux.HandleFunc("GET /live", c.Live.ServeLive)
		mux.HandleFunc("GET /decisions", c.Live.ServeDecisions)
		mux.Handle("GET /{$}", dashboard.Handler())
		mux.Handle("GET /page/", dashboard.Handler())
	}
	for path, h := range map[string]http.HandlerFunc{
		"": pprof.Index, "cmdline": pprof.Cmdline, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace,
	} {
		mux.HandleFunc("/debug/pprof/"+path, refuseCrossSite(h))
	}
	// A web page that an operator looks at must not change anything here.
	handler := http.NewCrossOriginProtection().Handler(mux)
	c.Proxy.admin.Store(&handler)
	return handler
}

// command sends a control request to the engines, without the admin token.
func (a *admin) command(w http.ResponseWriter, r *http.Request) {
	r.Header = http.Header{"Content-Type": r.Header["Content-Type"], "Content-Encoding": r.Header["Content-Encoding"]}
	a.Proxy.Trusted().ServeHTTP(w, r)
}

// refuseCrossSite refuses requests that another site's page causes, such as by an image whose
// address is a profile. Taking a profile slows the node down.
func refuseCrossSite(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if site := r.Header.Get("Sec-Fetch-Site"); site == "cross-site" || site == "same-site" {
			apierror.WriteAdmin(w, http.StatusForbidden, "cross_site", "Profiles can't be asked for from pages of other sites: open the address by hand, or use go tool pprof.")
			return
		}
		h(w, r)
	}
}

// healthz is for a supervisor: the process serves.
func (a *admin) healthz(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok\n") }

// ready is for a load balancer: this node may be sent requests.
func (a *admin) ready() bool {
	return a.Proxy.Ready() && (a.Awaits == nil || !a.Awaits()) && (a.Draining == nil || !a.Draining()) && a.Cluster.Ready() && a.lacksBackends() == ""
}

func (a *admin) readyz(w http.ResponseWriter, _ *http.Request) {
	if !a.ready() {
		http.Error(w, "not ready", http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, "ready\n")
}

func (a *admin) backends(w http.ResponseWriter, _ *http.Request) {
	apierror.WriteJSON(w, http.StatusOK, map[string]any{"backends": a.pool.Status()})
}

// maxAdminBody bounds what is read of a request to the admin API, /explain apart.
const maxAdminBody = 1 << 20

func (a *admin) addBackend(w http.ResponseWriter, r *http.Request) {
	var c struct {
		ID            string   `json:"id"`
		URL           string   `json:"url"`
		Weight        float64  `json:"weight"`
		Models        []string `json:"models"`
		CacheTokens   int      `json:"cache_tokens"`
		Slots         int      `json:"slots"`
		Events        string   `json:"events"`
		Zone          string   `json:"zone"`
		Role          string   `json:"role"`
		KVTransfer    string   `json:"kv_transfer"`
		BootstrapPort int      `json:"bootstrap_port"`
	}
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxAdminBody))
	d.DisallowUnknownFields()
	if err := d.Decode(&c); err != nil {
		apierror.WriteAdmin(w, http.StatusBadRequest, "invalid_json", `Expected {"id","url","weight"}: `+err.Error()+".")
		return
	}
	b, err := backend.Config{
		ID: c.ID, URL: c.URL, Weight: c.Weight, Models: c.Models, CacheTokens: c.CacheTokens, Slots: c.Slots, Events: c.Events, Zone: c.Zone,
		Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort,
	}.Complete()
	if err == nil {
		err = a.add(b)
	}
	switch {
	case errors.Is(err, backend.ErrExists):
		apierror.WriteAdmin(w, http.StatusConflict, "backend_exists", err.Error())
	case err != nil:
		apierror.WriteAdmin(w, http.StatusBadRequest, "invalid_backend", err.Error())
	default:
		apierror.WriteJSON(w, http.StatusCreated, map[string]string{"id": b.ID, "url": b.URL, "state": "added"})
	}
}

// change applies one of the pool's changes to the backend that the path names.
func (a *admin) change(f func(id string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		err := f(r.PathValue("id"))
		switch {
		case errors.Is(err, backend.ErrUnknown):
			apierror.WriteAdmin(w, http.StatusNotFound, "backend_not_found", err.Error())
		case err != nil:
			apierror.WriteAdmin(w, http.StatusInternalServerError, "internal_error", err.Error())
		default:
			w.WriteHeader(http.StatusNoContent)
		}
	}
}

// add adds a backend here and at the peers. If it can't be sent to them, it is not added here
// either.
func (a *admin) add(c backend.Config) error {
	twin := a.pool.WithURL(c.URL)
	if err := a.pool.Add(c); err != nil {
		return err
	}
	if twin != nil {
		a.Proxy.services.Logger.Warn("two backends are one server, which gets twice its share: keep one", "backend", c.ID, "other", twin.ID())
	}
	if err := a.Cluster.Added(c); err != nil {
		return errors.Join(err, a.pool.Drop(c.ID))
	}
	return nil
}

// remove removes a backend at the peers first and then here. Otherwise they would announce it again
// at once.
func (a *admin) remove(id string) error {
	if a.pool.Get(id) == nil {
		return fmt.Errorf("remove backend %s: %w", id, backend.ErrUnknown)
	}
	a.Cluster.Removed(id)
	if err := a.pool.Drop(id); !errors.Is(err, backend.ErrUnknown) { // the peers' way back may have been faster
		return err
	}
	return nil
}

// setDrained begins or ends a drain: here with apply, and then at the peers.
func (a *admin) setDrained(on bool, apply func(id string) error) http.HandlerFunc {
	return a.change(func(id string) error {
		err := apply(id)
		if err == nil {
			a.Cluster.Drained(id, on)
		}
		return err
	})
}

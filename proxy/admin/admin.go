// Package admin serves the admin API: status, metrics, the dashboard, and changes of the fleet.
// Each route has an access [Level], which the package's caller enforces.
package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/apierror"
	"kvca/proxy/status/dashboard"
)

// Cluster passes an operator's changes of the fleet on to the peers. Its methods may be called from
// any goroutine.
type Cluster interface {
	Drained(id string, on bool)
	// Added fails if the backend can't be sent to the peers.
	Added(c backend.Config) error
	Removed(id string)
}

// KeyHandlers list, export, create, revoke and restore API keys.
type KeyHandlers interface {
	List(http.ResponseWriter, *http.Request)
	Export(http.ResponseWriter, *http.Request)
	Create(http.ResponseWriter, *http.Request)
	Revoke(http.ResponseWriter, *http.Request)
	Restore(http.ResponseWriter, *http.Request)
}

// API is what the admin API shows and changes. KVIndex, Live, Record, InForce and Keys may be nil.
type API struct {
	Pool     *backend.Pool
	Cluster  Cluster
	KVIndex  *kvlookup.Client
	Gatherer prometheus.Gatherer
	Live     *dashboard.History
	Record   http.HandlerFunc
	InForce  http.HandlerFunc
	Keys     KeyHandlers
	Logger   *slog.Logger

	// Ready reports whether the node may be sent requests.
	Ready func() bool
	// Status serves /cluster/status, and Cache serves /cache.
	Status, Cache http.HandlerFunc
	// Explain and Command enter the request path, for /explain and for control requests.
	Explain http.HandlerFunc
	Command http.Handler
}

// command sends a control request to the engines, without the admin token.
func (a *API) command(w http.ResponseWriter, r *http.Request) {
	r.Header = http.Header{"Content-Type": r.Header["Content-Type"], "Content-Encoding": r.Header["Content-Encoding"]}
	a.Command.ServeHTTP(w, r)
}

// refuseCrossSite rejects requests that another site's page causes, such as by an image whose
// address is a profile. Taking a profile slows the node down.
func refuseCrossSite(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if site := r.Header.Get("Sec-Fetch-Site"); site == "cross-site" || site == "same-site" {
			apierror.WriteAdmin(w, http.StatusForbidden, "cross_site", "Web pages from other sites may not request profiles: open the address by hand, or use go tool pprof.")
			return
		}
		h(w, r)
	}
}

// healthz tells a supervisor that the process is serving.
func (a *API) healthz(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok\n") }

func (a *API) readyz(w http.ResponseWriter, _ *http.Request) {
	if !a.Ready() {
		http.Error(w, "not ready", http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, "ready\n")
}

func (a *API) backends(w http.ResponseWriter, _ *http.Request) {
	apierror.WriteJSON(w, http.StatusOK, map[string]any{"backends": a.Pool.Status()})
}

// maxAdminBody bounds what is read of a request to the admin API, except for /explain.
const maxAdminBody = 1 << 20

func (a *API) addBackend(w http.ResponseWriter, r *http.Request) {
	var c struct {
		ID            string   `json:"id"`
		URL           string   `json:"url"`
		Kind          string   `json:"kind"`
		Weight        float64  `json:"weight"`
		Models        []string `json:"models"`
		CacheTokens   int      `json:"cache_tokens"`
		Slots         int      `json:"slots"`
		Events        string   `json:"events"`
		Zone          string   `json:"zone"`
		Group         string   `json:"group"`
		Lockstep      string   `json:"lockstep"`
		Role          string   `json:"role"`
		KVTransfer    string   `json:"kv_transfer"`
		BootstrapPort int      `json:"bootstrap_port"`
	}
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxAdminBody))
	d.DisallowUnknownFields()
	if err := d.Decode(&c); err != nil {
		e := apierror.FromDecoder(err, `{"id","url","weight"}`)
		apierror.WriteAdmin(w, e.Status, e.Code, e.Message)
		return
	}
	b, err := backend.Config{
		ID: c.ID, URL: c.URL, Kind: c.Kind, Weight: c.Weight, Models: c.Models, CacheTokens: c.CacheTokens, Slots: c.Slots, Events: c.Events, Zone: c.Zone,
		Group: c.Group, Lockstep: c.Lockstep, Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort,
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
func (a *API) change(f func(id string) error) http.HandlerFunc {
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
func (a *API) add(c backend.Config) error {
	twin := a.Pool.WithURL(c.URL)
	if err := a.Pool.Add(c); err != nil {
		return err
	}
	if twin != nil {
		a.Logger.Warn("two backends are the same server, which gets twice its share: keep one", "backend", c.ID, "other", twin.ID())
	}
	if err := a.Cluster.Added(c); err != nil {
		return errors.Join(err, a.Pool.Drop(c.ID))
	}
	return nil
}

// remove removes a backend at the peers first and then here. Otherwise they would announce it again
// at once.
func (a *API) remove(id string) error {
	if a.Pool.Get(id) == nil {
		return fmt.Errorf("remove backend %s: %w", id, backend.ErrUnknown)
	}
	a.Cluster.Removed(id)
	// A peer's report of the removal may have dropped it first.
	if err := a.Pool.Drop(id); !errors.Is(err, backend.ErrUnknown) {
		return err
	}
	return nil
}

// drain begins a drain here, and then at the peers.
func (a *API) drain(id string) error {
	err := a.Pool.Drain(id)
	if err == nil {
		a.Cluster.Drained(id, true)
	}
	return err
}

// undrain ends a drain, and responds once the engine has been checked, so that status then says
// whether it serves.
func (a *API) undrain(w http.ResponseWriter, r *http.Request) {
	a.change(func(id string) error {
		if err := a.Pool.Undrain(id); err != nil {
			return err
		}
		a.Cluster.Drained(id, false)
		if b := a.Pool.Get(id); b != nil {
			b.AwaitCheck(r.Context())
		}
		return nil
	})(w, r)
}

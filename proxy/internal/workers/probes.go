package workers

import (
	"io"
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/router"
)

func liveness(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "OK") }

// health needs no backend: start scripts wait for it before they add the first one.
func (a *API) health(w http.ResponseWriter, r *http.Request) {
	switch {
	case a.Pool.HasPassed(r.Header):
		http.Error(w, "this gateway is its own backend", http.StatusLoopDetected)
	case !a.Ready():
		http.Error(w, "not ready", http.StatusServiceUnavailable)
	default:
		liveness(w, r)
	}
}

// readiness needs a model that can be routed. It asks no engine.
func (a *API) readiness(w http.ResponseWriter, _ *http.Request) {
	all, healthy := a.Pool.All(), 0
	for _, b := range all {
		if b.Standing() == router.Available {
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

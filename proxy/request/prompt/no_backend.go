package prompt

import (
	"fmt"
	"slices"

	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
)

// NoBackend is the error for when none of these backends can take a request. It says how many there
// are and why they are unavailable, and asks for another try only where that may soon help.
func NoBackend(list []*fleet.Backend) *apierror.Error {
	count := make(map[fleet.Standing]int)
	for _, b := range list {
		count[b.Standing()]++
	}
	var message string
	switch {
	case len(list) == 0:
		message = "No inference server is running for this request, or none has been found. Try again later. Operators can see why with `kvca status`."
	case count[fleet.Available] > 0:
		message = "No backend can take the request now. Try again shortly."
	case count[fleet.Starting]+count[fleet.Broken] > 0:
		message = fmt.Sprintf("No backend is up yet: 0 of %d. Try again shortly.", len(list))
	case count[fleet.Draining] == len(list):
		message = fmt.Sprintf("All backends are being drained (%d): they are stopping, or an operator has taken them out of service.", len(list))
	case count[fleet.PodNotReady] > 0:
		message = fmt.Sprintf("No backend is up: Kubernetes reports the pods of %d of %d as not ready. Operators can see why with `kubectl describe pod`.", count[fleet.PodNotReady], len(list))
	case slices.ContainsFunc(list, (*fleet.Backend).IsBarred):
		message = fmt.Sprintf("No backend is up with the model's current weights: 0 of %d. Operators can see why with `kvca status`.", len(list))
	default:
		message = fmt.Sprintf("No backend is up: 0 of %d are healthy. Operators can see why with `kvca status`.", len(list))
	}
	return apierror.Unavailable("no_backend", message)
}

// noModels is the error for when no model that the client may use is known to be served.
func noModels(list []*fleet.Backend) *apierror.Error {
	if slices.ContainsFunc(list, IsAvailable) {
		return apierror.Unavailable("no_backend", "The backends that are up list no model that this client may use. Others may be down, or an operator has to configure the models.")
	}
	return NoBackend(list)
}

// IsAvailable reports whether a backend is in service, and not only a last resort.
func IsAvailable(b *fleet.Backend) bool { return b.Eligibility() == fleet.Eligible }

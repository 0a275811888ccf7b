package finding

import (
	"fmt"
	"maps"
	"slices"

	"kvca/proxy/internal/crash"
)

// crashingRequests makes one finding for each model, which names the latest suspects.
func crashingRequests(suspects []crash.Suspect) (found []Finding) {
	requests := make(map[string][]string)
	for _, s := range slices.Backward(suspects) {
		name := s.ID
		if s.Tenant != "" {
			name += " of the tenant " + s.Tenant
		}
		requests[s.Model] = append(requests[s.Model], fmt.Sprintf("%s (on %s)", name, listSome(s.Backends)))
	}
	for _, model := range slices.Sorted(maps.Keys(requests)) {
		found = append(found, Finding{
			Kind:    CrashingRequest,
			Model:   model,
			Problem: fmt.Sprintf("A request may crash the engines of %s. Three engines went down under the request %s.", model, listSome(requests[model])),
			Cost:    "The same request is refused for a while, but each similar one may take three more engines down.",
			Advice:  "Search the engines' logs for the request's id, and ask its sender to stop, or revoke the key.",
		})
	}
	return found
}

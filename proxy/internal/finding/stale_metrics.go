package finding

import "kvca/proxy/backend"

// staleMetrics finds the engines that are in service while their metrics hang, fail or stand still.
func staleMetrics(backends []Backend) (found []Finding) {
	for _, b := range backends {
		if b.StaleMetrics == "" || b.Health != "healthy" {
			continue
		}
		problem := " time out or fail, although it passes its health checks."
		if b.StaleMetrics == backend.MetricsFrozen {
			problem = " do not change, although it answers requests."
		}
		found = append(found, Finding{
			Kind: StaleMetrics, Backend: b.ID, Problem: "The metrics of " + b.ID + problem,
			Cost:   "KVCA can't see how full the engine is, and may give it too much work or too little.",
			Advice: "Request its /metrics twice and compare. Look for a proxy that caches or blocks that path, or restart the engine.",
		})
	}
	return found
}

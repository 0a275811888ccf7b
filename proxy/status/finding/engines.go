package finding

import (
	"fmt"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

// ignoredSalts finds the engines that ignore or refuse cache_salt in some or all requests, if their tenants rely on salts.
func ignoredSalts(f *Fleet) (found []Finding) {
	for _, b := range f.Backends {
		d := dialect.Named(b.Engine)
		scope := d.SaltScope
		if !d.IgnoresCacheSalt {
			scope = "at " + strings.Join(b.UnsaltedPaths, " and ")
		}
		if (d.IgnoresCacheSalt || len(b.UnsaltedPaths) > 0) && f.NeedsSalts != nil && f.NeedsSalts(b.Models) {
			found = append(found, Finding{
				Kind: CacheSaltIgnored, Backend: b.ID,
				Problem: strings.TrimSpace(fmt.Sprintf("%s runs %s, which ignores the tenants' cache salts %s", b.ID, b.Engine, scope)) + ".",
				Cost:    "Tenants share its cache, so one can tell by cached tokens and times which prompts another has sent.",
				Advice:  "Serve those tenants with vLLM 0.35 or later, or with SGLang's Python server, or give each its own engines. If they may share a cache, set --share-caches and remove their salts.",
			})
		}
	}
	return found
}

func lostWeights(f *Fleet) (found []Finding) {
	for _, loss := range f.Losses {
		if !loss.Weights {
			continue
		}
		found = append(found, Finding{
			Kind: LostWeights, Backend: loss.Backend,
			Problem: fmt.Sprintf("%s lacks the weights that a control request has loaded for %s: it is new, has restarted, or has missed an update.", loss.Backend, loss.Model),
			Cost:    "It gets no requests, since it would answer from other weights.",
			Advice:  "Send the update again. If the engine has the right weights, send POST /update_weight_version through the gateway, or POST /forget_weight_update if all engines now start with them.",
		})
	}
	return found
}

func lostAdapters(f *Fleet) (found []Finding) {
	for _, loss := range f.Losses {
		if len(loss.Adapters) == 0 {
			continue
		}
		found = append(found, Finding{
			Kind: LostAdapter, Backend: loss.Backend,
			Problem: fmt.Sprintf("%s lacks adapters that control requests have loaded for %s, as after a restart: %s.", loss.Backend, loss.Model, listSome(loss.Adapters)),
			Cost:    "Their requests go to fewer engines, and get 404 once no engine has them.",
			Advice:  "Send each load again, or unload the adapter through the gateway if it is no longer needed.",
		})
	}
	return found
}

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
			Advice: "Request its /metrics twice and compare: the whole page must come within 2 s. Look for a proxy that caches or blocks that path, or restart the engine.",
		})
	}
	return found
}

package finding

import (
	"fmt"
	"net/http"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

// ignoredSalts finds the backends whose cache is shared, in some or all requests, by tenants that
// should be isolated.
func ignoredSalts(f *Fleet) (found []Finding) {
	for _, b := range f.Backends {
		if problem := describeSaltGap(b.Status); problem != "" && f.NeedsSalts != nil && f.NeedsSalts(b.Models) {
			found = append(found, Finding{
				Kind: CacheSaltIgnored, Backend: b.ID, Problem: problem,
				Cost:   "KVCA hides other tenants' cached tokens in responses, but a fast first token can still show a tenant that another one has sent the same prompt.",
				Advice: "Serve those tenants with vLLM 0.35 or later, or with SGLang's Python server, or give each its own backends. If they may share a cache, set --share-caches and remove their salts.",
			})
		}
	}
	return found
}

// describeSaltGap returns "" for a backend that isolates tenants, as far as that is known.
func describeSaltGap(b *backend.Status) string {
	d, paths := dialect.Named(b.Engine), strings.Join(b.UnsaltedPaths, " and ")
	switch {
	case d.IgnoresCacheSalt:
		return strings.TrimSpace(fmt.Sprintf("%s runs %s, which ignores the tenants' cache salts %s", b.ID, b.Engine, d.SaltScope)) + "."
	case paths == "":
		return ""
	case b.Kind == backend.KindProvider:
		return fmt.Sprintf("%s is an outside provider, which gets no cache salts, so all tenants share the cache of your account there.", b.ID)
	case b.SaltlessStore != dialect.NoSaltlessStore:
		return fmt.Sprintf("%s keeps prompts in %s, which ignores the tenants' cache salts at %s.", b.ID, b.SaltlessStore, paths)
	}
	return fmt.Sprintf("%s runs %s, which ignores the tenants' cache salts at %s.", b.ID, b.Engine, paths)
}

// minRejections is how many rejections in a row make a finding. Fewer may be the fault of one
// client's requests.
const minRejections = 5

// rejectingBackends finds the providers and fallbacks that serve nothing. The status 402 is never
// the fault of a request.
func rejectingBackends(backends []Backend) (found []Finding) {
	for _, b := range backends {
		r := b.Rejections
		if r.Count < minRejections && r.Status != http.StatusPaymentRequired {
			continue
		}
		found = append(found, Finding{
			Kind: RejectedRequests, Backend: b.ID,
			Problem: fmt.Sprintf("%s has responded to its last request with %d %s, and has rejected %d in a row.", b.ID, r.Status, http.StatusText(r.Status), r.Count),
			Cost:    "Those requests fail. Where this backend is a fallback, clients see only the error of the model that they asked for.",
			Advice:  "Check the account's credit, quota and spending limit. To read the backend's own error, send a request for its model.",
		})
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
			Problem: fmt.Sprintf("%s does not have the model weights that a control request has loaded for %s: it is new, has restarted, or has missed an update.", loss.Backend, loss.Model),
			Cost:    "It gets no requests, since it would respond with different weights.",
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
			Problem: fmt.Sprintf("%s is missing LoRA adapters that control requests have loaded for %s, for example after a restart: %s.", loss.Backend, loss.Model, listSome(loss.Adapters)),
			Cost:    "Their requests go to fewer engines, and get 404 once no engine has them.",
			Advice: "Send each load again, or unload the adapter through the gateway if it is no longer needed. " +
				"To keep it across restarts, add it to vLLM's --lora-modules or SGLang's --lora-paths.",
		})
	}
	return found
}

// staleMetrics finds the engines that are in service while their metrics hang, fail or are frozen.
func staleMetrics(backends []Backend) (found []Finding) {
	for _, b := range backends {
		if b.StaleMetrics == "" || b.Health != "healthy" {
			continue
		}
		problem := " time out or fail, although it passes its health checks."
		if b.StaleMetrics == backend.MetricsFrozen {
			problem = " do not change, although it serves requests."
		}
		found = append(found, Finding{
			Kind: StaleMetrics, Backend: b.ID, Problem: "The metrics of " + b.ID + problem,
			Cost:   "KVCA can't see how full the engine is, and may give it too much work or too little.",
			Advice: "Request its /metrics twice and compare: the whole page must come within 2 s. Look for a proxy that caches or blocks that path, or restart the engine.",
		})
	}
	return found
}

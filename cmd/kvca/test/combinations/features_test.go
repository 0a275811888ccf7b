package combinations

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/sim/engine"
)

// features are applied in this order. A later feature may change what an earlier one has added.
var features = slices.Concat(workloadFeatures(), calmFeatures, roughFeatures)

var roughFeatures = slices.Concat(fleetFeatures, optionFeatures, tenantFeatures, trafficFeatures, eventFeatures, joiningFeatures, cacheFeatures)

var fleetFeatures = []feature{
	{"cluster", 3, func(s *scenario, d dice) {
		s.nodes = d.between(2, 3)
		s.set(d, "owner-budget", "3ms", "50ms")
		s.set(d, "cluster-name", "kvca", "other")
		s.set(d, "mixed-block-sizes", true, false)
		s.set(d, "learn-backends", true, false)
		s.set(d, "learn-settings", true, false)
		s.set(d, "listen-when-ready", true, false)
	}},
	{"network-delay", 1, func(s *scenario, d dice) { s.networkDelay = d.duration(50*time.Microsecond, 2*time.Millisecond) }},
	{"second-model", 1, func(s *scenario, d dice) { s.addSpareModel(d) }},
	{"fallback", 3, func(s *scenario, d dice) {
		s.addSpareModel(d)
		s.set(d, "fallback", []string{"main=spare"}, []string{"main=spare", "spare=main"})
		if d.chance(0.5) {
			s.set(d, "same-vocabulary", []string{"main=spare"}, []string{"spare=main"})
		}
		if d.chance(0.5) {
			s.settings["overflow"] = []string{mainModel}
		}
	}},
	{"short-fallback", 1.5, drawShortFallback},
	{"adapters", 1, func(s *scenario, d dice) {
		for i, e := range s.engines {
			if e.model == mainModel && (i == 0 || d.chance(0.5)) {
				e.adapters = []string{adapter}
			}
		}
		s.models = append(s.models, adapter)
	}},
	{"sglang", 1, func(s *scenario, _ dice) {
		for _, e := range s.engines {
			e.sglang = true
		}
	}},
	{"roles", 1.5, func(s *scenario, d dice) {
		s.protocol = oneOf(d, engine.NIXLPull, engine.NIXLPush, engine.Mooncake)
		if s.has("sglang") {
			s.protocol = engine.SGLangRooms
		}
		for _, e := range s.engines {
			if e.model == mainModel {
				e.role = engine.RoleDecode
			}
		}
		for range d.between(1, 2) {
			e := s.addEngine(mainModel)
			e.role, e.sglang, e.adapters = engine.RolePrefill, s.has("sglang"), s.engines[0].adapters
		}
		s.set(d, "split", "always", "always", "cost", "never")
		s.set(d, "kv-lease", "30s", "9s")
		s.set(d, "transfer-rate", 10, 1)
		s.set(d, "transfer-token-bytes", "320KiB", "16KiB")
		s.set(d, "transfer-overhead", "40ms", "1ms")
	}},
	{"ranks", 1, func(s *scenario, d dice) {
		for _, e := range s.engines {
			e.ranks = d.between(1, 2)
		}
	}},
	{"events", 1, func(s *scenario, d dice) {
		var sources []string
		for i, e := range s.engines {
			if e.events = i == 0 || d.chance(0.8); e.events {
				sources = append(sources, e.id+"=auto")
			}
		}
		s.settings["events"] = sources
		s.set(d, "tokens", "auto", "engine")
		s.set(d, "token-budget", "20ms", "1ms", "200ms")
		s.set(d, "index-fallback", []string{"map"}, []string{"load"})
		s.set(d, "max-kv-index-bytes", "16MiB", "4MiB")
		s.set(d, "tier-weights", "gpu=1,cpu=0.7,ssd=0.4,remote=0.2", "gpu=1,cpu=1,ssd=1,remote=1")
	}},
	{"weights-and-zones", 1, func(s *scenario, d dice) {
		for _, e := range s.engines {
			e.keys["weight"] = d.between(1, 2)
			e.keys["zone"] = oneOf(d, "east", "west")
		}
		s.settings["zone"] = "east"
		s.set(d, "cross-zone-cost", 4096, 1000000)
	}},
	{"lockstep", 1, func(s *scenario, d dice) {
		for _, e := range s.engines {
			e.keys["lockstep"] = oneOf(d, "a", "a", "b", "host")
		}
	}},
	{"provider", 1, func(s *scenario, d dice) {
		s.addSpareModel(d)
		for _, e := range s.engines {
			if e.model == spareModel {
				e.keys["kind"] = "provider"
			}
		}
	}},
	{"groups", 2, drawGroups},
	{"contexts", 1.5, drawContexts},
	{"short-context", 1, func(s *scenario, d dice) { oneOf(d, s.engines...).context = 2000 }},
	{"missing-path", 1, func(s *scenario, d dice) {
		oneOf(d, s.engines...).lacks = oneOf(d, chatAPI.path, "/v1/responses", "/v1/messages")
	}},
	{"discovery", 1, func(s *scenario, _ dice) {
		s.settings["discover"] = []string{"file:" + folder + backendsFile}
	}},
}

func (s *scenario) addSpareModel(d dice) {
	if slices.Contains(s.models, spareModel) {
		return
	}
	for range d.between(1, 2) {
		s.addEngine(spareModel)
	}
	s.models = append(s.models, mainModel, spareModel)
}

var policies = []any{"bounded-hash", "cost", "least-request", "p2c", "random", "round-robin", "two-phase", "weighted"}

var optionFeatures = []feature{
	{"queue", 3, func(s *scenario, d dice) {
		s.set(d, "max-active", 1, 2, 4)
		s.set(d, "queue-wait", "4s", "30s", "auto")
	}},
	{"small-queue", 1, func(s *scenario, d dice) {
		s.set(d, "queue-size", 2, 8)
		s.set(d, "queue-bytes", "1MiB", "256MiB")
	}},
	{"reject-over-limit", 0.5, func(s *scenario, _ dice) { s.settings["reject-over-limit"] = true }},
	{"client-timeout", 1, func(s *scenario, d dice) { s.set(d, "client-timeout", "1m", "2m", "10m") }},
	{"session-wait", 3, func(s *scenario, d dice) { s.set(d, "session-wait", "3s", "20s", "1m", "0s", "auto") }},
	{"policy", 1, func(s *scenario, d dice) {
		s.set(d, "policy", policies...)
		if slices.Contains(s.models, spareModel) {
			s.settings["model-policy"] = []string{fmt.Sprint(spareModel, "=", oneOf(d, policies...))}
		}
		s.set(d, "weights", "cache=0.5,tier=0.3,load=0.2", "cache=1,tier=0,load=0")
		s.set(d, "min-blocks", 1, 4)
		s.set(d, "guard", "1,1.1", "8,2")
	}},
	{"alias", 1, func(s *scenario, _ dice) {
		s.settings["alias"] = []string{"famous=" + mainModel}
		s.models = append(s.models, "famous")
	}},
	{"picker", 2, func(s *scenario, d dice) {
		s.entryPoints = append(s.entryPoints, viaPicker)
		s.set(d, "picker-fallbacks", 0, 2)
	}},
	{"steering", 1, func(s *scenario, d dice) {
		s.set(d, "steering", "auto", "strip", "refuse", "pass")
		s.settings["steering-field"] = []string{steeringField}
	}},
	{"engine-priority", 1, func(s *scenario, _ dice) { s.settings["engine-priority"] = true }},
	{"keep-stream-options", 1, func(s *scenario, _ dice) { s.settings["keep-stream-options"] = true }},
	{"cut-prompts", 1, func(s *scenario, _ dice) { s.settings["cut-prompts"] = true }},
	{"matching", 1, func(s *scenario, d dice) {
		s.set(d, "block-size", 64, 512, 2048)
		s.set(d, "ttl", "24h", "5s")
		s.set(d, "max-index-bytes", "4MiB", "1MiB")
		s.set(d, "cbr-order", []string{"tools-first"}, []string{"system-first"})
		s.settings["drop-system-line"] = []string{"Today is"}
		s.settings["cbr-out"] = []string{"trace_*"}
		s.settings["cbr-in"] = []string{"style"}
		s.settings["cbr-behind"] = []string{"mood"}
		s.settings["hash-key-file"] = s.file("hash.key", "00112233445566778899aabbccddeeff")
	}},
	{"state", 2, func(*scenario, dice) {}}, // see nodeSettings
	{"keepalive", 2, func(s *scenario, d dice) { s.set(d, "stream-keepalive", "200ms", "1s", "0s", "auto") }},
	{"timeouts", 1, func(s *scenario, d dice) {
		s.set(d, "lost-after", "8s", "16s")
		s.set(d, "health-interval", "500ms", "2s")
		s.set(d, "connect-timeout", "500ms", "2s")
		s.set(d, "header-timeout", "0s", "2m")
		s.set(d, "first-output-timeout", "0s", "2m")
		s.set(d, "stream-idle", "0s", "2m")
		s.set(d, "upload-idle", "1s", "10s")
		s.set(d, "write-idle", "1s", "1m")
		s.set(d, "client-idle", "1s", "2m")
	}},
	{"small-limits", 1, func(s *scenario, d dice) {
		s.maxBodyBytes = 128 << 10
		s.settings["max-body-bytes"] = "128KiB"
		s.set(d, "body-budget", "512KiB", "2MiB")
		s.set(d, "max-websockets", 1, 1024)
		s.set(d, "websocket-idle", "1s", "10m")
		s.set(d, "max-client-connections", 500, 0)
	}},
	{"edge", 1, func(s *scenario, d dice) {
		s.settings["path-prefix"] = []string{pathPrefix}
		s.settings["allow-origin"] = []string{"https://chat.example.com"}
		s.settings["trusted-proxy"] = []string{"10.0.0.0/16"}
		s.settings["debug-headers"] = true
		s.set(d, "log-level", "debug", "info")
		s.set(d, "access-log-client", "full", "hash", "none")
	}},
	{"tenant-header", 1, func(s *scenario, _ dice) {
		s.withTenants()
		s.settings["trusted-proxy"] = []string{"0.0.0.0/0"}
		s.settings["tenant-header"] = tenantHeader
	}},
	{"cluster-secret", 1, func(s *scenario, _ dice) {
		if s.nodes > 1 {
			s.settings["cluster-secret-file"] = s.file("cluster.secret", "a secret of these nodes, as long as one must be")
		}
	}},
}

// file adds a file to the scenario, and returns its path for use in a setting.
func (s *scenario) file(name, content string) string {
	s.files[name] = content
	return folder + name
}

var tenantFeatures = []feature{
	{"tenants", 1, func(s *scenario, d dice) {
		for _, t := range s.withTenants() {
			t.Class = oneOf(d, 0, 5, 5, 9)
			t.Weight = d.between(1, 3)
			t.Priority = oneOf(d, 0, 100)
		}
		s.set(d, "share-responses", true, false)
	}},
	{"anonymous", 1, func(s *scenario, d dice) { s.tenants = append(s.withTenants(), &tenantSpec{Class: oneOf(d, 5, 9)}) }},
	{"salts", 1, func(s *scenario, _ dice) {
		for _, t := range s.withTenants()[:2] {
			t.Salt = "the-salt-of-" + t.Name + "-0123456789abcdef"
		}
	}},
	{"share-caches", 1, func(s *scenario, d dice) {
		s.withTenants()
		s.set(d, "share-caches", true, false)
	}},
	{"model-lists", 1, func(s *scenario, d dice) { s.withTenants()[1].Models = []string{oneOf(d, s.engines...).model} }},
	{"reserves", 2, func(s *scenario, d dice) {
		tenants := s.withTenants()
		tenants[0].Reserved = oneOf(d, 25, 50)
		tenants[1].Reserved = oneOf(d, 0, 0, 20)
		s.set(d, "max-active", 2, 4)
	}},
	{"no-queue", 0.5, func(s *scenario, d dice) { s.set(d, "max-active", 0) }},
	{"auto", 1.5, func(s *scenario, _ dice) { s.settings["max-active"] = "auto" }},
	{"token-limits", 2, func(s *scenario, d dice) {
		for _, t := range s.withTenants()[:2] {
			t.Limits.Tokens = oneOf(d, 20.0, 2000, 100000) // at 20, one prompt overdraws the limit for minutes
		}
	}},
	{"modest-tenant", 2, drawModestTenant},
	{"time-per-token", 1, func(s *scenario, d dice) { oneOf(d, s.withTenants()...).TimePerToken = oneOf(d, "1ms", "80ms", "10s") }},
	{"common-time-per-token", 1, func(s *scenario, d dice) { s.set(d, "time-per-token", "1ms", "80ms", "10s") }},
	{"tenant-queue-wait", 1, func(s *scenario, d dice) { oneOf(d, s.withTenants()...).QueueWait = oneOf(d, 2, 60) }},
	{"late-keys", 1, func(s *scenario, _ dice) { s.withTenants() }}, // see reloadFirstKeys
	{"cached-token-weight", 1, func(s *scenario, d dice) { s.withTenants()[0].Limits.CachedWeight = oneOf(d, 0.1, 0.5) }},
	{"request-limits", 1, func(s *scenario, d dice) { s.withTenants()[0].Limits.Requests = oneOf(d, 1.0, 4) }},
	{"concurrency-limits", 1, func(s *scenario, d dice) {
		tenants := s.withTenants()
		tenants[0].Limits.Concurrent = d.between(1, 5)
		tenants[2].PerModel = map[string]limits{mainModel: {Concurrent: d.between(1, 4)}, spareModel: {Concurrent: d.between(1, 4)}}
	}},
}

// withTenants returns the tenants. If there are none yet, it first adds three.
func (s *scenario) withTenants() []*tenantSpec {
	if len(s.tenants) == 0 {
		for _, name := range []string{"red", "green", "blue"} {
			s.addTenant(name)
		}
	}
	return s.tenants
}

// starts returns the draw function of a feature that only adds an activity.
func starts(run func(*world, dice)) func(*scenario, dice) {
	return func(s *scenario, d dice) { s.start(d, run) }
}

var trafficFeatures = []feature{
	{"all-apis", 3, func(s *scenario, _ dice) { s.apis = allAPIs }},
	{"agents", 4, starts((*world).runAgents)},
	{"bursts", 2, starts((*world).sendBursts)},
	{"stored-responses", 1, starts((*world).continueResponses)},
	{"refusals", 2, starts((*world).sendMistakes)},
	{"leavers", 2, func(s *scenario, d dice) { s.leaving = oneOf(d, 0.1, 0.4) }},
	{"end-users", 2, func(s *scenario, d dice) { s.set(d, "access-log-user", true, true, false) }},
	{"flex", 2, func(*scenario, dice) {}}, // see drawSender
	{"hopeless-clients", 1, starts((*world).sendHopeless)},
	{"operator", 1, starts((*world).readAdminAPI)},
}

var eventFeatures = []feature{
	{"engine-refuses", 3, starts(engineFault((*world).refuseForAWhile))},
	{"engine-fails", 1, starts(engineFault((*world).failForAWhile))},
	{"engine-unhealthy", 1.5, starts(engineFault((*world).failHealthForAWhile))},
	{"engine-dies", 1.5, starts(engineFault((*world).killForAWhile))},
	{"engine-stops", 2.5, starts(engineFault((*world).stopForAWhile))},
	{"engine-freezes", 1, starts(engineFault((*world).freezeForAWhile))},
	{"engine-hangs", 1, starts(engineFault((*world).hangForAWhile))},
	{"engine-sleeps", 1, starts(engineFault((*world).sleepForAWhile))},
	{"engine-drained", 1, starts(engineFault((*world).drainForAWhile))},
	{"engine-removed", 1, starts(engineFault((*world).removeForAWhile))},
	{"engine-rollout", 1.5, starts((*world).killTwoInTurn)},
	{"outage", 1.5, starts((*world).killModelForAWhile)},
	{"lost-events", 1, starts((*world).disturbEvents)},
	{"abort", 3, func(s *scenario, d dice) {
		s.settings["path"] = []string{"/abort_request", "/abort_requests"}
		s.start(d, (*world).abortAll)
	}},
	{"weight-update", 3, starts((*world).updateWeights)},
	{"flush", 1, starts((*world).flushCaches)},
	{"reload", 2, starts((*world).reloadSettings)},
	{"node-drains", 2, func(s *scenario, d dice) {
		s.set(d, "drain-delay", "0s", "2s")
		s.set(d, "drain-timeout", "1s", "60s")
		s.start(d, (*world).restartNode)
	}},
	{"node-dies", 1, starts((*world).killNode)},
	// Add a new feature at the end, so that existing seeds keep their features.
	{"direct-flush", 1, starts((*world).flushDirectly)},
	{"proxies", 1.5, drawProxies},
	{"large-pools", 3, func(s *scenario, _ dice) { s.hasLargePools = true }},
	{"engine-key", 1.5, drawKeyRotation},
	{"per-user-limits", 1.5, drawPerUserLimits},
	{"user-header", 1.5, func(s *scenario, _ dice) {
		s.settings["trusted-proxy"] = []string{"0.0.0.0/0"}
		s.settings["user-header"] = userHeader
	}},
}

// tenantHeader specifies the tenant of every second request if the seed has the feature
// tenant-header.
const tenantHeader = "X-Tenant"

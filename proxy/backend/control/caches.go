package control

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
)

// CacheEffect is what a command does to an engine's cached prompts. A tier is an offloaded KV
// cache: host memory, a disk, or a store that engines share.
type CacheEffect uint8

// The effects.
const (
	KeepsCache CacheEffect = iota
	// SparesConnector clears the engine's own cache, but not an external KV store. vLLM reaches
	// such a store through a KV connector, and SGLang calls it a storage backend.
	SparesConnector
	// ClearsCache clears the engine's own cache and a KV connector's.
	ClearsCache
	// ClearsTiers is ClearsCache, and the gateway also clears SGLang's storage backend, which no
	// other command does.
	ClearsTiers
	// OutdatesCache is the effect of vLLM's weight updates, which clear nothing. The gateway clears
	// the caches afterwards, unless the engine is paused: the pause's clear_cache parameter has
	// then decided whether to clear them.
	OutdatesCache
)

// voids reports whether the engine has lost its prompts, or should have.
func (e CacheEffect) voids(b *backend.Backend) bool {
	return e == ClearsCache || e == ClearsTiers || e == SparesConnector && !b.Reported().Cache.Offloads && !b.Reported().Properties.HasStorage || e == OutdatesCache && !b.PauseState().Paused
}

// isFlush reports whether the command itself clears the engine's own cache.
func (e CacheEffect) isFlush() bool { return e != KeepsCache && e != OutdatesCache }

const (
	// resetPath is vLLM's flush.
	resetPath = "/reset_prefix_cache"
	// tiersParameter is its parameter for the tiers. The gateway reads it for SGLang too, and its
	// default here is true.
	tiersParameter = "reset_external"
	// storagePath clears SGLang's storage backend.
	storagePath = "/hicache/storage-backend/clear"
)

func (a Arguments) wantsTiersCleared() bool { return parseFlag(a.parameter(tiersParameter), true) }

// withTiers adds the parameter for the tiers to a flush of vLLM that lacks it.
func (a Arguments) withTiers(target string) string {
	path, query, hasQuery := strings.Cut(target, "?")
	switch setting := tiersParameter + "=" + strconv.FormatBool(a.wantsTiersCleared()); {
	case path != resetPath, hasQuery && a.Query.Has(tiersParameter):
		return target
	case query == "":
		return path + "?" + setting
	default:
		return target + "&" + setting
	}
}

// Each of these reads a command as its engine does.

func flushCacheEffect(a Arguments) CacheEffect {
	if a.wantsTiersCleared() {
		return ClearsTiers
	}
	return SparesConnector
}

// vllmUpdateCacheEffect reads clear_cache, which vLLM ignores in a weight update and only the
// gateway applies. A pause has a parameter of the same name.
func vllmUpdateCacheEffect(a Arguments) CacheEffect {
	if parseFlag(a.parameter("clear_cache"), true) {
		return OutdatesCache
	}
	return KeepsCache
}

// rpcCacheEffect also counts a reload without a path, since a trainer may have overwritten the
// files.
func rpcCacheEffect(a Arguments) CacheEffect {
	if method := a.text("method"); method == reloadMethod || isUpdateMethod(method) {
		return vllmUpdateCacheEffect(a)
	}
	return KeepsCache
}

func vllmPauseCacheEffect(a Arguments) CacheEffect {
	if parseFlag(a.parameter("clear_cache"), true) {
		return ClearsCache
	}
	return KeepsCache
}

// vllmSleepCacheEffect knows that level 0 only pauses the scheduler.
func vllmSleepCacheEffect(a Arguments) CacheEffect {
	if a.parameter("level") == "0" {
		return KeepsCache
	}
	return vllmReleaseCacheEffect(a)
}

func vllmReleaseCacheEffect(a Arguments) CacheEffect {
	if parseFlag(a.parameter("reset_connector"), true) {
		return ClearsCache
	}
	return SparesConnector
}

func sglangUpdateCacheEffect(a Arguments) CacheEffect {
	var flush json.RawMessage
	a.member("flush_cache", &flush)
	if parseFlag(strings.Trim(string(flush), `"`), true) {
		return flushCacheEffect(a)
	}
	return KeepsCache
}

func sglangReleaseCacheEffect(a Arguments) CacheEffect {
	var tags []string
	a.member("tags", &tags)
	if len(tags) == 0 || slices.Contains(tags, "kv_cache") {
		return ClearsCache
	}
	return KeepsCache
}

// clearStorage clears SGLang's storage backend, if the engine has one. It reports whether nothing
// is left there.
func (r *Request) clearStorage(ctx context.Context, b *backend.Backend) bool {
	return !b.Reported().Properties.HasStorage || r.sendOwn(ctx, b, storagePath)
}

// clearOutdated clears what vLLM has computed with its old weights, and reports whether that has
// succeeded. Running requests hold their blocks, so the engine computes those again.
func (r *Request) clearOutdated(ctx context.Context, b *backend.Backend) bool {
	if !b.Dialect().KeepsCacheAtUpdate || b.MayBePaused(ctx) {
		return true
	}
	return r.sendOwn(ctx, b, "/reset_encoder_cache") && r.sendOwn(ctx, b, r.arguments().withTiers(resetPath)+"&reset_running_requests=true")
}

// finishClearing clears what a command that has succeeded at an engine has left in its caches. Call
// it once all engines have responded, since one with old weights may still write to a store that
// they share.
func (r *Request) finishClearing(ctx context.Context, b *backend.Backend, cache CacheEffect, result *Result) {
	isCleared := true
	switch {
	case !result.Success:
	case cache == ClearsTiers:
		isCleared = r.clearStorage(ctx, b)
	case cache == OutdatesCache:
		isCleared = r.clearOutdated(ctx, b)
	}
	if !isCleared {
		result.Success = false
		result.Error = "the engine has run the command, but has not cleared all its caches: read its log, and send the command again"
	}
}

// sendOwn sends a command of the gateway's own, and reports whether it has succeeded, or the engine
// lacks the path.
func (r *Request) sendOwn(ctx context.Context, b *backend.Backend, target string) bool {
	end := b.BeginCommand(health.Occupies)
	var result Result
	defer func() { end(result.Success) }()
	resp, err := r.sender(b)(ctx, http.MethodPost, target, r.Header, nil)
	return err == nil && result.read(resp) == nil && (result.Success || result.Status == http.StatusNotFound)
}

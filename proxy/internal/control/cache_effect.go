package control

import (
	"encoding/json"
	"slices"
	"strings"

	"kvca/proxy/backend"
)

// CacheEffect is what a command does to an engine's cached prompts.
type CacheEffect uint8

// The effects.
const (
	KeepsCache CacheEffect = iota
	// SparesConnector clears the engine's own cache, and leaves what a KV connector has offloaded.
	SparesConnector
	// ClearsCache clears both.
	ClearsCache
	// FollowsPause is that of new weights without an argument for the cache. During a pause, the pause's argument has decided.
	// Otherwise what was computed with the old weights counts as gone.
	FollowsPause
)

// voids reports whether the engine has lost its prompts.
func (e CacheEffect) voids(b *backend.Backend) bool {
	return e == ClearsCache || e == SparesConnector && !b.Offloads() || e == FollowsPause && !b.IsPaused()
}

// Each of these reads a command as its engine does.

func resetCacheEffect(a Arguments) CacheEffect {
	if parseFlag(a.parameter("reset_external"), false) {
		return ClearsCache
	}
	return SparesConnector
}

// flushCacheEffect holds for vLLM too, which gets a reset without arguments.
func flushCacheEffect(Arguments) CacheEffect { return SparesConnector }

func vllmUpdateCacheEffect(Arguments) CacheEffect { return FollowsPause }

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
		return ClearsCache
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

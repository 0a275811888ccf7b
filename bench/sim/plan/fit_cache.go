package plan

import (
	"cmp"
	"math"

	"kvca/bench/sim"
	"kvca/bench/sim/recording"
)

const (
	cacheRounds = 6
	// maxCacheRequests bounds an unknown GPU cache, in multiples of the longest request, unless
	// maxCacheBatches times the recorded batch is more.
	maxCacheRequests = 256
	maxCacheBatches  = 4
	// tierLikeCache is the ratio of a fitted cache to the chosen profile's cache above which the
	// fit suggests a CPU tier.
	tierLikeCache = 1.5
)

// choosePolicy guesses the routing policy if the recording has none. It assumes round-robin, unless
// the recorded hit rate is higher than round-robin can reach with the engines' caches, or with the
// largest plausible caches if their size is unknown.
func (f *Fit) choosePolicy(s *simulator, e Engines) {
	f.routerIsGuessed = f.Config.Backends > 1
	tokens := maxCacheRequests * f.longest
	if e.CacheTokens > 0 || e.CPUTier > 0 && e.Profile != "" {
		tokens = max(cmp.Or(e.CacheTokens, f.start.KVTokens), f.longest)
	}
	if f.hitRateWith(s, tokens) < f.recorded.figures().HitRate-hitTolerance {
		f.Config.Policy = "cost"
	}
}

// toldCache returns the size of the GPU cache that is given or reported, as an engine logs it. It
// is 0 if there is none.
func (f *Fit) toldCache(e Engines, fleet recording.Fleet) int {
	return cmp.Or(e.CacheTokens, f.loggedTokens(fleet.PoolTokens), fleet.GPUTokens)
}

// chooseCache sets the sizes of the GPU cache and of a CPU tier.
func (f *Fit) chooseCache(s *simulator, e Engines, fleet recording.Fleet) {
	cfg := &f.Config
	told := f.toldCache(e, fleet)
	tokens := cmp.Or(told, f.start.KVTokens)
	switch {
	case e.CacheTokens > 0:
		f.Sources.Cache = given
	case told > 0, fleet.Slots > 0:
		f.Sources.Cache = reported
		tokens = told
	case f.recorded == nil:
		f.Sources.Cache = assumed
	case e.Profile != "" && tokens >= f.batchTokens() && !f.batch.fillsCache && math.Abs(f.hitRateWith(s, max(tokens, f.longest))-f.recorded.figures().HitRate) <= hitTolerance:
		f.Sources.Cache = assumed
	default:
		f.Sources.Cache = fitted
		f.fitGPUCache(s)
		f.note(true, "the cache size is fitted to the recorded hit rate and batches, and the real one may be larger: set --cache-tokens")
		return
	}
	cfg.Profile.KVTokens = max(tokens, f.longest*max(cfg.Slots, 1))
	f.note(cfg.Slots == 0 && tokens < f.longest, "the longest request does not fit a cache of %d tokens, so the simulated one is larger", tokens)
	if fleet.CPUTier && cfg.CPUTier == 0 && f.recorded != nil {
		f.fitCache(s, sim.MaxCPUTier, func(size float64) { cfg.CPUTier = size - 1 })
		f.note(true, "the CPU cache's size is fitted to the recorded hit rate, and the real one may be larger: set --cpu-tier")
	}
}

// fitGPUCache sets the smallest GPU cache that explains the recorded hits and batches at the
// engines' current speeds.
func (f *Fit) fitGPUCache(s *simulator) {
	least := float64(f.leastCache(s))
	f.fitCache(s, max(maxCacheRequests*float64(f.longest)/least, maxCacheBatches), func(size float64) { f.Config.Profile.KVTokens = int(size * least) })
	for i := range f.alternatives {
		f.alternatives[i].KVTokens = f.Config.Profile.KVTokens
	}
}

// leastCache returns the smallest size, in tokens, that holds the recorded batch. If no request
// waited for memory, the simulated ones must not either, so it adds headroom, unless that would
// give more hits than were recorded.
func (f *Fit) leastCache(s *simulator) int {
	const headroom = 1.5
	least, roomy := max(f.longest, f.batchTokens()), int(headroom*float64(f.batchTokens()))
	if roomy <= least || f.batch.fillsCache || f.hitRateWith(s, roomy) > f.recorded.figures().HitRate+hitTolerance {
		return least
	}
	return roomy
}

// hitRateWith returns the hit rate of engines with a cache of that size.
func (f *Fit) hitRateWith(s *simulator, tokens int) float64 {
	cfg := f.Config
	cfg.Profile.KVTokens = tokens
	return s.run(cfg, f.played).figures().HitRate
}

// fitCache sets the smallest cache size, from 1 to most, at which the engines compute about as few
// tokens as recorded. The size is a factor that set applies, such as a multiple of the smallest GPU
// cache.
func (f *Fit) fitCache(s *simulator, most float64, set func(size float64)) {
	computedAt := func(size float64) int {
		set(size)
		return s.run(f.Config, f.played).figures().ComputedTokens
	}
	enough := max(f.recorded.figures().ComputedTokens, computedAt(most)) * 102 / 100
	_, size := bisect(1, most, cacheRounds, func(size float64) bool { return computedAt(size) <= enough })
	set(size)
}

// bisect narrows the range in which a condition turns true, on a logarithmic scale.
func bisect(low, high float64, rounds int, holds func(float64) bool) (float64, float64) {
	for range rounds {
		if middle := math.Sqrt(low * high); holds(middle) {
			high = middle
		} else {
			low = middle
		}
	}
	return low, high
}

// suggestTier sets LacksTier and adds its note. A fitted cache always reproduces the recorded hits,
// so only its size can hint at a CPU tier. With long prompts, a fitted cache also downgrades a good
// match.
func (f *Fit) suggestTier(e Engines) {
	if f.recorded == nil || f.Config.CPUTier > 0 || f.Config.Slots > 0 {
		return
	}
	tokens := f.Config.Profile.KVTokens
	f.LacksTier = f.Recorded.HitRate > f.Simulated.HitRate+hitTolerance && f.Sources.Cache != fitted
	// A long prompt costs far less if it is cached on the GPU than in a CPU tier, and the hits
	// alone don't show where it was.
	isOpen := f.Sources.Cache == fitted && f.needsCosts && f.Recorded.HitRate >= busyTierShare
	if isOpen && f.Match == "good" {
		f.Match = "unknown"
	}
	f.note(isOpen, "the file does not show whether its long prompts were cached on the GPU, so the plan may be too small: "+
		"set --cache-tokens, and --cpu-tier if the engines have one")
	if f.Sources.Cache == fitted && e.Profile != "" && float64(tokens) > tierLikeCache*float64(f.start.KVTokens) {
		f.LacksTier = true
		tokens = f.start.KVTokens
	}
	f.note(f.LacksTier, "the file has more hits than a cache of %d tokens explains: if the engines keep further prompts in CPU memory, "+
		"give its size with --cpu-tier, as a multiple of the GPU's cache", tokens)
}

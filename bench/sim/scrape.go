package sim

import (
	"time"

	"kvca/bench/engine"
	"kvca/internal/room"
	"kvca/router"
)

// scrapeInterval is how often the pool reads the metrics of a backend that works.
const scrapeInterval = time.Second

// engineFigures are what a scrape is compared with.
type engineFigures struct {
	engine.Stats
	kvUsage float64
}

// scrape reads the engines' metrics, as the pool does.
func (n *node) scrape(servers []*server) {
	for number, v := range servers {
		if b := n.members[number]; b != nil && v.up {
			b.ApplyScrape(n.readMetrics(v))
		}
	}
}

// readMetrics returns what the pool would make of an engine's metrics: of llama.cpp's for a cache of slots, and else of vLLM's.
func (n *node) readMetrics(v *server) router.Scrape {
	was, now := n.scraped[v.number], engineFigures{v.Stats(), v.KVUsage()}
	n.scraped[v.number] = now
	// Queued is of the last step, so it may count requests that run by now.
	running, reported := int64(v.Running()), int64(min(v.Running()+v.Queued(), v.active()))
	s := router.Scrape{
		EngineMetrics: router.EngineMetrics{Known: true, Running: running, Waiting: reported - running},
		KVUsage:       now.kvUsage,
		Work:          float64(now.Started.Prompt + now.OutputTokens),
		Bypass:        reported - n.router.Sequences(n.members[v.number]),
	}
	hasRestarted := now.Started.Prompt < was.Started.Prompt || now.OutputTokens < was.OutputTokens
	if n.cfg.capacity.Kind.Value == router.CacheSlots || hasRestarted {
		return s
	}
	progress := room.Progress{
		Prefill:     float64(now.Started.Prompt-now.Started.Cached) - float64(was.Started.Prompt-was.Started.Cached),
		Generated:   float64(now.OutputTokens - was.OutputTokens),
		FirstTokens: float64(now.FirstTokens) - float64(was.FirstTokens),
		CacheGrowth: (now.kvUsage - was.kvUsage) * float64(n.cfg.capacity.GPUTokens),
	}
	s.CountsPrefill = now.Started.Prompt > 0
	s.ComputedTokens = max(progress.Prefill, 0)
	s.PromptsFillSteps = progress.PromptsFillSteps(float64(running))
	return s
}

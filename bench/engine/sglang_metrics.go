package engine

import (
	"fmt"
	"io"
	"net/http"
)

// sglangMetrics writes the metrics of each rank's scheduler, and counters for the whole server that move when a request ends.
func (s *Server) sglangMetrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	var ended Totals
	var byRank [][]family
	s.Inspect(func(e *Engine) {
		byRank = append(byRank, sglangFamilies(e))
		ended.Prompt += e.stats.Ended.Prompt
		ended.Cached += e.stats.Ended.Cached
		ended.Output += e.stats.Ended.Output
	})
	s.writeSGLangRanks(w, byRank)
	counter := func(name string, value uint64) {
		_, _ = fmt.Fprintf(w, "# TYPE sglang:%s counter\nsglang:%[1]s{model_name=%q} %d\n", name, s.cfg.Model, value)
	}
	counter("prompt_tokens_total", ended.Prompt)
	counter("cached_tokens_total", ended.Cached)
	counter("generation_tokens_total", ended.Output)
}

func (s *Server) writeSGLangRanks(w io.Writer, byRank [][]family) {
	for k, f := range byRank[0] {
		_, _ = fmt.Fprintf(w, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", f.name, f.help, f.kind)
		for i, families := range byRank {
			for _, m := range families[k].samples {
				_, _ = fmt.Fprintf(w, "%s{dp_rank=\"%d\"%s,model_name=%q} %g\n", f.name, i, m.labels, s.cfg.Model, m.value)
			}
		}
	}
}

// sglangFamilies are the metrics of one scheduler. Its counter moves with each step, so also with each chunk of a prompt.
func sglangFamilies(e *Engine) []family {
	return []family{
		one("sglang:num_running_reqs", "gauge", "Running requests.", float64(e.logged.running)),
		one("sglang:num_queue_reqs", "gauge", "Waiting requests.", float64(e.logged.queued)),
		one("sglang:token_usage", "gauge", "The share of the cache in use.", float64(e.logged.held)/float64(e.pool.size)),
		one("sglang:max_total_num_tokens", "gauge", "The cache's size in tokens.", float64(e.p.KVTokens)),
		one("sglang:page_size", "gauge", "A block's tokens.", float64(e.p.BlockTokens)),
		{"sglang:realtime_tokens_total", "counter", "Tokens processed.", []sample{
			{`,mode="prefill_compute"`, float64(e.stats.PrefillTokens)},
			{`,mode="prefill_cache"`, float64(e.stats.CachedTokens)},
			{`,mode="decode"`, float64(e.stats.OutputTokens - e.stats.FirstTokens)}, // a first token comes of a prefill step
		}},
	}
}

package clusterstatus

import (
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/status/accounting"
	stats "kvca/proxy/status/backendstats"
)

// minUncountedAnswers is how many responses must lack cached tokens for a note. Engines leave out a
// count of 0.
const minUncountedAnswers = 10

// engineNotes says what an engine does not report, and which flag it lacks for that.
func engineNotes(b *backend.Status, minute *stats.Tally, keepsStreamOptions bool) (notes []string) {
	d := dialect.Named(b.Engine)
	if d == dialect.Generic {
		return nil
	}
	if b.LacksMetrics {
		notes = append(notes, d.MetricsNote())
	}
	hadHits := b.RecentCounters.Hits > 0
	if b.RecentCounters.Queries == 0 {
		hadHits = minute[stats.ComputedTokens] < minute[stats.SentTokens] // as the router expects
	}
	generates := minute[stats.Answers] >= minUncountedAnswers && minute[stats.OutputTokens] > 0 && b.Role != "decode"
	if hadHits && generates && minute[stats.PromptTokens] == 0 {
		note := d.CachedTokensNote()
		if keepsStreamOptions && d.CountsIfAsked("/v1/chat/completions") {
			note += " Streams also need stream_options.include_usage, which --keep-stream-options keeps KVCA from adding."
		}
		notes = append(notes, note)
	}
	return notes
}

// lookups are the prompt tokens of some engines' last minute, and how many of them were cached.
type lookups struct {
	queries, hits float64
	// byCounters says that the responses of one of these engines have no counts, so its metrics
	// stand in.
	byCounters bool
}

// lookupsOf prefers the responses that the gateway has forwarded. PromptTokens of 0 means that none
// of them had a count of cached tokens. The engine's metrics then stand in: Queries are the prompt
// tokens that it has looked up, and Hits those that it found.
func lookupsOf(b *backend.Status, minute *stats.Tally) lookups {
	// Embeddings count in no hit rate.
	generates := minute[stats.OutputTokens] > 0 && b.Role != "decode" || b.Role == "prefill"
	if c := b.RecentCounters; minute[stats.PromptTokens] == 0 && minute[stats.SentTokens] > 0 && c.Queries > 0 && generates {
		return lookups{c.Queries, min(c.Hits, c.Queries), true}
	}
	return lookups{float64(minute[stats.PromptTokens]), float64(minute[stats.CachedTokens]), false}
}

func (l lookups) plus(o lookups) lookups {
	return lookups{l.queries + o.queries, l.hits + o.hits, l.byCounters || o.byCounters}
}

// share returns the hit rate, which is ofAnswers unless counters take part.
func (l lookups) share(ofAnswers *float64) *float64 {
	if !l.byCounters {
		return ofAnswers
	}
	return new(l.hits / l.queries)
}

// addEngineReports adds the backends' notes, and the hit rates that only the engines' counters
// show. Counters know no tenants, and count an adapter for its base model.
func (s *Status) addEngineReports(minute map[string]stats.Tally, keepsStreamOptions bool) {
	var total lookups
	byModel := make(map[string]lookups)
	for i := range s.Backends {
		b := &s.Backends[i]
		tally := minute[b.ID]
		own := lookupsOf(&b.Status, &tally)
		b.Notes = engineNotes(&b.Status, &tally, keepsStreamOptions)
		b.LastMinute.CachedShare = own.share(b.LastMinute.CachedShare)
		total = total.plus(own)
		for _, model := range b.BaseModels {
			byModel[model] = byModel[model].plus(own)
		}
	}
	if s.Usage != nil {
		setHitRates(s.Usage, total, byModel)
	}
}

func setHitRates(usage *accounting.Overview, total lookups, byModel map[string]lookups) {
	usage.Total.CachedShare = total.share(usage.Total.CachedShare)
	for i := range usage.Models {
		row := &usage.Models[i]
		row.CachedShare = byModel[row.Name].share(row.CachedShare)
	}
}

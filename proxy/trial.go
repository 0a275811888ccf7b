package proxy

import (
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/trial"
	"kvca/proxy/observe"
	"kvca/router"
)

// TrialResult is how a group has done since the shares were set, over the whole cluster.
type TrialResult = trial.Result

// readTrialLoad reads the load of a backend, for each of its ranks, just after this node has changed it by some requests.
// It returns none while no backend has had a group.
func (p *Proxy) readTrialLoad(b *router.Backend, change int64) trial.LoadReading {
	if !p.pool.MayHaveGroups() {
		return trial.LoadReading{}
	}
	requests, ranks := p.router.Active(b)+b.Bypass(), float64(b.Ranks())
	return p.backendStats.Trials.ReadLoad(b.ID, float64(requests-change)/ranks, float64(requests)/ranks, time.Now())
}

// trialGroup returns where a backend's work for a model counts. That for an adapter counts for the base model.
func (p *Proxy) trialGroup(b *backend.Backend, model string) trial.Group {
	if model == "" || p.pool.Adapter(model) != "" {
		model = b.BaseModel()
	}
	return trial.Group{Model: model, Name: b.Facts().Group()}
}

// countFailure counts an attempt that has failed at a backend, for that and for its group.
func (p *Proxy) countFailure(b *backend.Backend, f backend.Failure, from backend.Origin) {
	p.backendStats.CountError(b.ID(), f)
	if p.pool.MayHaveGroups() {
		p.backendStats.Trials.AddError(p.trialGroup(b, from.Model), from.Conversation, time.Now())
	}
}

// countForTrial notes that a request has left its backend, and counts a whole answer for that backend's group.
// writingSince is the reading at a stream's first token, or else when the request was sent.
func (p *Proxy) countForTrial(r *routing, record *observe.Record, served *router.Backend, writingSince trial.LoadReading) {
	if !p.pool.MayHaveGroups() {
		return
	}
	end, b := p.readTrialLoad(served, -1), p.pool.Of(served)
	if record.End != observe.EndWhole || b == nil {
		return
	}
	a := trial.Answer{Conversation: r.sideKey.Hash, OutputTokens: -1, Streamed: record.Streamed}
	a.Writing, a.Load = end.Since(writingSince)
	if r.request.Work == router.WorkAnswer && !r.parsed.Background {
		a.OutputTokens = record.OutputTokens
		if a.OutputTokens < 0 && record.Streamed {
			a.OutputTokens = record.Chunks
		}
	}
	if record.PromptTokens > 0 && (record.CachedTokens >= 0 || p.backendStats.ReportsCached(served.ID)) {
		a.PromptTokens, a.CachedTokens = record.PromptTokens, record.CachedTokens
	}
	if record.Streamed && record.Attempts == 1 {
		a.FirstToken = record.FirstByte - record.Queued - record.Gateway
	}
	p.backendStats.Trials.AddAnswer(p.trialGroup(b, r.parsed.Model), &a, record.Began, time.Now())
}

package feedback

import (
	"context"
	"log/slog"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/trial"
	"kvca/router/fleet"
	"kvca/router/query"
)

// Service counts what the requests of a node show about its backends. It is safe for concurrent
// use.
type Service struct {
	env          *setup.Env
	backendStats *backendstats.Tracker
	loads        modelLoads
}

// NewService returns a service that counts into stats, including the failures that the pool itself
// sees.
func NewService(e *setup.Env, stats *backendstats.Tracker) *Service {
	s := &Service{env: e, backendStats: stats}
	stats.GroupOf = s.groupOfBackend
	e.Pool.ObserveFailures(s.countFailure)
	return s
}

// Publish passes the record of a closed call to metrics, accounts, findings, canary comparisons,
// the trace, observers and the debug log. span may be nil.
func (s *Service) Publish(r *intake.Record, span observe.Span) {
	s.loads.leave(r)
	r.Usual = usualTimes(r)
	public := new(r.Record) // a copy, since observers may keep it
	s.env.Metrics.CountRequest(public)
	s.env.Metrics.CountUsage(public)
	s.env.Accounts.Count(accounting.Request{Record: public, Computes: r.Work != query.WorkNone, IsFlex: r.IsFlex})
	s.countForBackend(r)
	s.env.Waiting.Ended(public, r.NamedTimeout)
	s.env.Waiting.LearnOutcome(public, r.LikelyCachedTokens(), &r.Counted)
	if span != nil {
		span.End(public)
	}
	for _, o := range s.env.Observers {
		o.Ended(public)
	}
	logRequest(s.env.Logger, public)
}

// countForBackend adds a finished request to the figures of its backend.
func (s *Service) countForBackend(r *intake.Record) {
	answered := r.End == observe.EndWhole
	reached := answered || r.Abandoned || r.Broken || r.Status == observe.StatusClientGone
	if reached && r.Backend != nil && r.Work != query.WorkNone {
		s.backendStats.CountRequest(&backendstats.Request{
			Record: &r.Record, Answered: answered, Empty: r.Empty, RepeatsToken: r.RepeatsToken, WasCut: r.WasCut,
			LostTokens: r.LostTokens, Later: r.Later, SplitObstacle: r.SplitObstacle,
		})
		s.countForTrial(r)
	}
}

func logRequest(log *slog.Logger, r *observe.Record) {
	if !log.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	attrs := []slog.Attr{
		slog.String("request_id", r.ID), slog.String("endpoint", r.Endpoint), slog.String("model", r.Model),
		slog.Int("status", r.Status), slog.Duration("duration", r.Duration), slog.Duration("first_byte", r.FirstByte),
	}
	if r.Decision != nil {
		attrs = append(attrs, slog.Any("decision", r.Decision))
	}
	log.LogAttrs(context.Background(), slog.LevelDebug, "request", attrs...)
}

// readTrialLoad reads the load of a backend, for each of its ranks, just after this node has
// changed it by some requests. It returns none while no backend has had a group. A canary
// comparison compares times per token only at similar load, and two such readings give the mean
// load during a response. The load includes the requests that bypass the gateway.
func (s *Service) readTrialLoad(b *fleet.Backend, change int64) trial.LoadReading {
	if !s.env.Pool.MayHaveGroups() {
		return trial.LoadReading{}
	}
	requests, ranks := s.env.Router.Active(b)+b.Bypass(), float64(b.Ranks())
	return s.backendStats.Trials.ReadLoad(b.ID, float64(requests-change)/ranks, float64(requests)/ranks, time.Now())
}

// trialGroup returns the group in which a backend's work for a model counts. Work for an adapter
// counts for the base model.
func (s *Service) trialGroup(b *backend.Backend, model string) trial.Group {
	if model == "" || s.env.Pool.Adapter(model) != "" {
		model = b.Reported().Models.Base()
	}
	return trial.Group{Model: model, Name: b.Facts().Group()}
}

// countFailure counts an attempt that has failed at a backend, for the backend and for its group.
func (s *Service) countFailure(b *backend.Backend, f upstream.Failure, from backend.Origin) {
	s.backendStats.CountError(b.ID(), f)
	if s.env.Pool.MayHaveGroups() {
		s.backendStats.Trials.AddError(s.trialGroup(b, from.Model), from.Conversation, time.Now())
	}
}

// countForTrial notes that a request has left its backend, and counts a complete response for that
// backend's group.
func (s *Service) countForTrial(r *intake.Record) {
	if !s.env.Pool.MayHaveGroups() {
		return
	}
	end, b := s.readTrialLoad(r.Backend, -1), s.env.Pool.Of(r.Backend)
	if r.End != observe.EndWhole || b == nil {
		return
	}
	a := trial.Answer{Conversation: r.Conversation, InheritsSide: r.InheritsSide, OutputTokens: -1, Streamed: r.Streamed}
	a.Writing, a.Load = end.Since(r.WritingSince)
	if r.Work == query.WorkAnswer && !r.Background {
		a.OutputTokens = r.OutputTokens
	}
	if r.Streamed {
		a.Writing = r.Later.Mean() * time.Duration(r.OutputTokens-1)
	}
	if r.CountsInHitRate() {
		a.PromptTokens, a.CachedTokens = r.PromptTokens, r.CachedTokens
	}
	if r.Streamed && r.Attempts == 1 {
		a.FirstToken = r.FirstByte - r.Queued - r.Gateway
	}
	s.backendStats.Trials.AddAnswer(s.trialGroup(b, r.Model), &a, r.Began, time.Now())
}

// groupOfBackend returns where the group metrics count a backend. It returns false while no backend
// has had a group.
func (s *Service) groupOfBackend(id string) (backendstats.Group, bool) {
	if !s.env.Pool.MayHaveGroups() {
		return backendstats.Group{}, false
	}
	b := s.env.Pool.Get(id)
	if b == nil {
		return backendstats.Group{}, false
	}
	return backendstats.Group{Model: b.Reported().Models.Base(), Name: b.Facts().Group()}, true
}

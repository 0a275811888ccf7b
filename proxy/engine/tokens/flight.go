package tokens

import (
	"bytes"
	"context"
	"errors"
	"time"

	"kvca/state/cbr"
)

// flight is one tokenization in progress, shared by all requests with the same prompt. Without
// waiters it continues in the background, within Config.MaxBackground.
type flight struct {
	key       uint64
	cacheKey  uint64
	modelName string
	endpoint  cbr.Endpoint
	body      []byte   // our own copy
	limit     int      // token ids
	media     int      // length of a body that has media, else 0
	engines   []Engine // those to ask, in turn
	plan      []method
	model     *model
	ctx       context.Context
	cancel    context.CancelFunc
	bodyBytes int64

	// Guarded by the service's lock:
	waiters    int
	background bool

	// Once done is closed, either entry or failure is set.
	done    chan struct{}
	entry   *entry
	failure *Failure
}

// joinFlight returns the flight for a request, a new one if there is none yet, with the
// caller among its waiters.
func (s *Service) joinFlight(r *Request) (*flight, *Failure) {
	f, begun, failure := s.registerFlight(r)
	if !begun {
		return f, failure
	}
	// Only runFlight reads these, so they need no lock.
	f.body, f.engines = bytes.Clone(r.Body), chooseEngines(r.Key, r.Engines)
	go func() {
		defer s.wg.Done()
		s.runFlight(f)
	}()
	return f, nil
}

// registerFlight finds or enters a flight. One that is new is counted, and the caller
// has to begin it.
func (s *Service) registerFlight(r *Request) (f *flight, begun bool, failure *Failure) {
	local := s.cfg.Local(r.Model) != nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.flights[r.Key]; f != nil && r.Key != 0 {
		f.waiters++
		return f, false, nil
	}
	m := s.model(r.Model)
	plan := m.plan(r.Endpoint, time.Now(), local, s.cfg.Preference)
	if failure := s.checkFlight(r, m, plan); failure != nil {
		return nil, false, failure
	}
	f = s.newFlight(r, m, plan)
	if r.Key != 0 {
		s.flights[r.Key] = f
	}
	s.bodyBytes += f.bodyBytes
	s.wg.Add(1)
	return f, true, nil
}

// checkFlight says why no flight can be begun; nil if one can. The lock is held.
func (s *Service) checkFlight(r *Request, m *model, plan []method) *Failure {
	problem := m.mismatchProblem()
	switch {
	case s.closed:
		return &Failure{EngineError, errClosed}
	case len(plan) == 0 && agentMethods[r.Endpoint] != 0:
		return newFailure(UnsupportedEndpoint, "model %s: the engines have no %s/render", r.Model, r.Endpoint)
	case len(plan) == 0 && problem != "":
		return newFailure(Mismatch, "model %s: %s", r.Model, problem)
	case len(plan) == 0:
		return newFailure(NoTokenizer, "model %s: no engine has a tokenizer to ask", r.Model)
	case len(r.Engines) == 0 && plan[0] != methodLocal:
		return newFailure(NoTokenizer, "model %s: no engine to ask", r.Model)
	case s.bodyBytes+int64(len(r.Body)) > s.cfg.MaxBodyBytes:
		return newFailure(Overloaded, "calls in flight hold %d bytes: want at most %d", s.bodyBytes, s.cfg.MaxBodyBytes)
	}
	return nil
}

// newFlight returns a flight with one waiter. The caller adds the body and the engines.
func (s *Service) newFlight(r *Request, m *model, plan []method) *flight {
	f := &flight{
		key: r.Key, cacheKey: r.cacheKey(), modelName: r.Model, endpoint: r.Endpoint, limit: idLimit(r), plan: plan, model: m,
		bodyBytes: int64(len(r.Body)), waiters: 1, done: make(chan struct{}),
	}
	f.ctx, f.cancel = context.WithTimeout(s.ctx, callTimeout)
	return f
}

// idLimit is how many token ids a request may have: most tokens have several bytes,
// and a template adds some of its own.
func idLimit(r *Request) int { return 2*int(max(r.Bytes, int64(len(r.Body)))) + 4096 }

// awaitFlight waits for a flight as long as the budget and ctx allow.
func (s *Service) awaitFlight(ctx context.Context, f *flight, budget time.Duration) *Failure {
	timer := time.NewTimer(budget)
	defer timer.Stop()
	select {
	case <-f.done:
	case <-timer.C:
		if !s.leaveFlight(f, true) {
			return newFailure(Deadline, "the tokens did not arrive within %v", budget)
		}
	case <-ctx.Done():
		if !s.leaveFlight(f, false) {
			return &Failure{Deadline, ctx.Err()}
		}
	}
	return f.failure
}

// leaveFlight takes a waiter off a flight and reports whether the flight is done after all. One
// without waiters goes on if it is worth it: its tokens serve the next turn.
func (s *Service) leaveFlight(f *flight, keepRunning bool) (done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-f.done:
		return true
	default:
	}
	f.waiters--
	switch {
	case f.waiters > 0 || f.background:
	case keepRunning && f.key != 0 && s.background < s.cfg.MaxBackground:
		f.background = true
		s.background++
	default:
		s.removeFlight(f)
		f.cancel()
	}
	return false
}

// removeFlight lets no more requests join. The lock is held.
func (s *Service) removeFlight(f *flight) {
	if s.flights[f.key] == f {
		delete(s.flights, f.key)
	}
}

func (s *Service) runFlight(f *flight) {
	defer f.cancel()
	var e *entry
	var failure *Failure
	if !s.cfg.Guard(func() { e, failure = s.tryMethods(f) }) {
		failure = &Failure{Reason: EngineError, Err: errors.New("tokenizing panicked")}
	}
	if e != nil {
		e.key = f.key
		s.cache.put(f.cacheKey, e)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeFlight(f)
	s.bodyBytes -= f.bodyBytes
	if f.background {
		s.background--
	}
	f.entry, f.failure, f.body = e, failure, nil
	close(f.done)
}

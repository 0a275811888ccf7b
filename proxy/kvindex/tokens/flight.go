package tokens

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"kvca/proxy/backend/bodyfilter"
	kinds "kvca/proxy/backend/dialect"
	"kvca/state/cbr"
	"kvca/state/ring"
)

// flight is one tokenization in progress, shared by all requests with the same prompt. Without
// waiters it continues in the background, within Config.MaxBackground.
type flight struct {
	key       uint64 // the prompt's hash; with 0, no other request can join
	cacheKey  uint64
	modelName string
	salt      string
	endpoint  cbr.Endpoint
	body      bodyfilter.Text // the flight's own copy
	limit     int             // token ids
	media     int             // length of a body that has media, else 0
	engines   []Engine        // those to ask, in turn
	plan      []method        // those to try, the best first
	model     *model          // which methods work for the model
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
	buffer := bodyBuffers.Get().(*[]byte)
	*buffer = append((*buffer)[:0], r.Body.Data...)
	f.body = bodyfilter.Text{Data: *buffer, Long: r.Body.Long}
	f.engines = chooseEngines(r.Key, r.Engines)
	go func() {
		defer s.wg.Done()
		s.runFlight(f)
		if cap(*buffer) <= maxPooledBody {
			bodyBuffers.Put(buffer)
		}
	}()
	return f, nil
}

// bodyBuffers take the flights' copies of bodies.
var bodyBuffers = sync.Pool{New: func() any { return new([]byte) }}

// maxPooledBody keeps one huge body from pinning its buffer, in bytes.
const maxPooledBody = 1 << 20

// registerFlight finds or adds a flight. A new flight is counted, and the caller has to begin it.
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
	case s.bodyBytes+int64(len(r.Body.Data)) > s.cfg.MaxBodyBytes:
		return newFailure(Overloaded, "calls in flight hold %d bytes: want at most %d", s.bodyBytes, s.cfg.MaxBodyBytes)
	}
	return nil
}

// newFlight returns a flight with one waiter. The caller adds the body and the engines.
func (s *Service) newFlight(r *Request, m *model, plan []method) *flight {
	f := &flight{
		key: r.Key, cacheKey: r.cacheKey(), modelName: r.Model, salt: r.Salt, endpoint: r.Endpoint, limit: idLimit(r), plan: plan, model: m,
		bodyBytes: int64(len(r.Body.Data)), waiters: 1, done: make(chan struct{}),
	}
	f.ctx, f.cancel = context.WithTimeout(s.ctx, callTimeout)
	return f
}

// idLimit is how many token ids a request may have: most tokens have several bytes,
// and a template adds some of its own.
func idLimit(r *Request) int { return 2*int(max(r.Bytes, int64(len(r.Body.Data)))) + 4096 }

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

// leaveFlight takes a waiter off a flight and reports whether the flight is done after all. A
// flight without waiters continues if keepRunning is set, since its tokens serve the next turn.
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
	f.entry, f.failure, f.body = e, failure, bodyfilter.Text{}
	close(f.done)
}

// maxEnginesAsked is how many engines are asked at most, one after another.
const maxEnginesAsked = 3

// chooseEngines orders the engines by rendezvous hashing, so that a prompt always goes to the same
// engine and load spreads. Prompts without a key are spread at random.
func chooseEngines(key uint64, engines []Engine) []Engine {
	type turn struct {
		score  uint64
		engine Engine
	}
	if key == 0 {
		key = rand.Uint64()
	}
	all := make([]turn, len(engines))
	for i, e := range engines {
		all[i] = turn{ring.Mix(key ^ ring.Key(e.ID())), e}
	}
	slices.SortStableFunc(all, func(a, b turn) int { return cmp.Compare(b.score, a.score) })
	list := make([]Engine, 0, maxEnginesAsked)
	for _, t := range all[:min(len(all), maxEnginesAsked)] {
		list = append(list, t.engine)
	}
	return list
}

// tryMethods tries the flight's methods in turn until one returns tokens. It skips those that can't
// handle what the request has, such as images. Only a renderer, vLLM's endpoint that prepares a
// request without running it, handles everything.
func (s *Service) tryMethods(f *flight) (*entry, *Failure) {
	t := inspect(f.endpoint, f.body)
	if t.media { // an image has more tokens than its URL has bytes
		f.limit += 1 << 20
		f.media = len(f.body.Data)
	}
	last := newFailure(NoTokenizer, "model %s: no engine has a tokenizer to ask", f.modelName)
	stuck := false // the engines have failed; only the local method is left
	for _, w := range f.plan {
		if stuck && w != methodLocal || w == methodLocal && t.needsEngine(f.engines) {
			continue
		}
		if failure := t.unmetBy(w); failure != nil {
			last = failure
			continue
		}
		epoch := f.model.methods[w].epoch.Load()
		got, err := s.callMethod(f.ctx, w, f)
		if err == nil {
			return f.newEntry(w, epoch, t, got)
		}
		next, failure := s.classifyError(f, w, err)
		last, stuck = failure, !next
		if failure.Reason == Deadline {
			break
		}
	}
	if problem := f.model.mismatchProblem(); last.Reason == NoTokenizer && problem != "" {
		last = newFailure(Mismatch, "model %s: %s", f.modelName, problem)
	}
	return nil, last
}

// newEntry makes an entry of what a method found. epoch is how often the method had been dropped as
// wrong before the call. One more drop makes the entry stale.
func (f *flight) newEntry(w method, epoch uint32, t requirements, got tokenResult) (*entry, *Failure) {
	f.model.markWorking(w)
	if t.media && !got.expanded {
		return nil, newFailure(MediaUnknown, "%s does not count the tokens of media", w)
	}
	e := &entry{tokens: got.tokens, media: got.media, salt: got.salt, several: got.several || t.texts > 1, source: w.source()}
	e.foundBy, e.epoch = &f.model.methods[w], epoch
	return e, nil
}

// unmetBy says why a method can't be asked about such a request; nil where it can.
func (t requirements) unmetBy(w method) *Failure {
	switch {
	case w.renders():
		return nil
	case t.media:
		return newFailure(MediaUnknown, "only a renderer knows the tokens of media")
	case t.member != "":
		return newFailure(UnsupportedEndpoint, "only a renderer knows what %s does to the prompt", t.member)
	}
	return nil
}

// knownEngine is an Engine whose kind is known, as a backend's is.
type knownEngine interface{ Dialect() *kinds.Dialect }

// needsEngine reports whether one of the engines renders such a chat in another way than the local
// method.
func (t requirements) needsEngine(engines []Engine) bool {
	return (t.tools || t.parts) && slices.ContainsFunc(engines, func(e Engine) bool {
		known, ok := e.(knownEngine)
		return ok && known.Dialect().RendersOwnWay
	})
}

// classifyError says what an error of a method means, and whether the next one is tried.
func (s *Service) classifyError(f *flight, w method, err error) (next bool, failure *Failure) {
	var own *Failure
	switch {
	case errors.As(err, &own):
		return false, own
	case f.ctx.Err() != nil:
		if errors.Is(f.ctx.Err(), context.DeadlineExceeded) { // not cancelled by its last waiter
			f.model.recordFailure(w, err.Error())
		}
		return false, &Failure{Deadline, err}
	case w == methodLocal:
		f.model.recordFailure(w, err.Error())
		return true, &Failure{EngineError, fmt.Errorf("tokenize locally: %w", err)}
	case isUnsupported(err, f.model.works(w)):
		f.model.markAbsent(w, time.Now().Add(retryAbsentAfter), err.Error())
		if w >= chatMethods { // the only method for /v1/messages or /v1/responses
			return false, &Failure{UnsupportedEndpoint, err}
		}
		return true, &Failure{NoTokenizer, err}
	case errors.Is(err, errNoPrompt):
		return false, &Failure{UnsupportedEndpoint, err}
	}
	f.model.recordFailure(w, err.Error())
	return false, &Failure{EngineError, err}
}

// callMethod runs one method: locally, or on the first engine that responds.
func (s *Service) callMethod(ctx context.Context, w method, f *flight) (tokenResult, error) {
	if w == methodLocal {
		return s.askLocal(ctx, f)
	}
	err := error(newFailure(NoTokenizer, "model %s: no engine to ask", f.modelName))
	for _, engine := range f.engines {
		if !s.acquireCall(engine.ID(), s.cfg.MaxPerEngine) {
			return tokenResult{}, newFailure(Overloaded, "%s has %d calls in flight", engine.ID(), s.cfg.MaxPerEngine)
		}
		var got tokenResult
		got, err = dialects[w](ctx, &call{engine: engine, endpoint: f.endpoint, body: f.body, limit: f.limit, media: f.media})
		s.releaseCall(engine.ID())
		if err == nil || !tryNextEngine(err) || ctx.Err() != nil {
			return got, err
		}
	}
	return tokenResult{}, err
}

// maxLocal bounds how many prompts wait for a core.
const maxLocal = 256

// askLocal tokenizes locally once a core is free. Up to maxLocal calls wait, each until ctx ends.
func (s *Service) askLocal(ctx context.Context, f *flight) (tokenResult, error) {
	local := s.cfg.Local(f.modelName)
	if local == nil {
		return tokenResult{}, errors.New("the model's files are gone")
	}
	if !s.acquireCall("", maxLocal) {
		return tokenResult{}, newFailure(Overloaded, "%d prompts wait to be tokenized locally", maxLocal)
	}
	defer s.releaseCall("")
	select {
	case s.cores <- struct{}{}:
		defer func() { <-s.cores }()
	case <-ctx.Done():
		return tokenResult{}, ctx.Err()
	}
	ids, err := local.Tokens(f.endpoint, f.body, f.salt)
	if err == nil && len(ids) > f.limit {
		err = fmt.Errorf("%d token ids: want at most %d for this prompt", len(ids), f.limit)
	}
	return needTokens(tokenResult{tokens: ids}, err)
}

// acquireCall counts one more call to an engine, unless there are too many.
func (s *Service) acquireCall(engine string, most int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy[engine] >= most {
		return false
	}
	s.busy[engine]++
	return true
}

func (s *Service) releaseCall(engine string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy[engine]--; s.busy[engine] <= 0 {
		delete(s.busy, engine)
	}
}

package tokens

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/internal/panics"
	"kvca/proxy/backend/bodyfilter"
	"kvca/state/cbr"
	"kvca/state/kvindex"
)

// maxModels bounds the models whose methods are tracked.
const maxModels = 1024

var errClosed = errors.New("the service is closed")

// Service finds the tokens of requests.
type Service struct {
	cfg    Config
	cache  *cache
	models *lru.Cache[string, *model]
	cores  chan struct{} // held while tokenizing locally

	ctx  context.Context // of calls; ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup // flights

	mu         sync.Mutex
	closed     bool
	flights    map[uint64]*flight // by key, while others may join
	background int
	bodyBytes  int64
	busy       map[string]int // calls in flight by engine, none without
}

// New returns a service. Close it after use.
func New(c Config) *Service {
	models, _ := lru.New[string, *model](maxModels) // fails only for a size below one
	c = c.withDefaults()
	s := &Service{
		cfg: c, cache: newCache(c.CacheBytes), models: models, cores: make(chan struct{}, runtime.GOMAXPROCS(0)),
		flights: map[uint64]*flight{}, busy: map[string]int{},
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// Close ends all calls and waits for them. Requests that come later find nothing
// but what is remembered.
func (s *Service) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.stop()
	s.wg.Wait()
}

func (s *Service) model(name string) *model {
	if m, ok := s.models.Get(name); ok {
		return m
	}
	m := new(model)
	if earlier, ok, _ := s.models.PeekOrAdd(name, m); ok {
		return earlier
	}
	return m
}

// Tokens returns the tokens of a request, or the tokens of an earlier turn if they are not
// available within the budget. Any goroutine may call it.
func (s *Service) Tokens(ctx context.Context, r *Request) (Answer, *Failure) {
	answer, failure := s.tokens(ctx, r)
	if failure != nil {
		if e := s.earlierTurn(r); e != nil {
			answer = r.answer(e, FromEarlier)
			answer.Exact, answer.Miss, failure = false, failure, nil
		}
	}
	return answer, failure
}

func (s *Service) tokens(ctx context.Context, r *Request) (Answer, *Failure) {
	if e := s.cache.get(r.cacheKey()); e != nil && e.key == r.Key {
		return r.answer(e, FromCache), nil
	}
	if r.Endpoint == cbr.Completions {
		if ids, several := idsInRequest(r.Body); ids != nil {
			return r.answer(&entry{tokens: ids, several: several}, FromBody), nil
		}
	}
	if r.Endpoint != cbr.Chat && r.Endpoint != cbr.Completions && agentMethods[r.Endpoint] == 0 {
		return Answer{}, newFailure(UnsupportedEndpoint, "tokens of requests to %s can't be asked for", r.Endpoint)
	}
	f, failure := s.joinFlight(r)
	if failure != nil {
		return Answer{}, failure
	}
	if failure := s.awaitFlight(ctx, f, s.cfg.budget(r.Bytes)); failure != nil {
		return Answer{}, failure
	}
	return r.answer(f.entry, f.entry.source), nil
}

// earlierTurn returns the latest earlier turn whose tokens are cached, or nil.
func (s *Service) earlierTurn(r *Request) *entry {
	for _, key := range r.Earlier {
		if e := s.cache.get(key); e != nil {
			return e
		}
	}
	return nil
}

func (r *Request) answer(e *entry, source string) Answer {
	a := Answer{Exact: true, Several: e.several, Source: source, foundBy: e.foundBy, epoch: e.epoch}
	a.Prompt.Tokens, a.Prompt.Media = e.tokens, e.media
	a.Prompt.LoRA, a.Prompt.Salt = r.LoRA, cmp.Or(r.Salt, e.salt)
	return a
}

// Local finds tokens without asking an engine: from a model's tokenizer and chat template. It is
// called by several goroutines at once and must not keep body. Its caches must keep the requests of
// different salts apart.
type Local interface {
	Tokens(endpoint cbr.Endpoint, body bodyfilter.Text, salt string) ([]uint32, error)
}

// Preference says when a model's Local is used in place of its engines.
type Preference string

// The preferences.
const (
	// Auto uses the local method as soon as a self-test has found it equal to the engine's own,
	// since it costs no round trip.
	Auto Preference = "auto"
	// PreferEngine asks engines first, and falls back to the local method if that is proven equal.
	PreferEngine Preference = "engine"
	// PreferLocal uses the local method from the start, unproven. A self-test still drops it if it
	// is wrong.
	PreferLocal Preference = "local"
)

const (
	// A request may wait longer than Config.Budget: for budgetShare of its expected prefill, but at
	// most maxBudget.
	budgetShare = 0.03
	maxBudget   = 250 * time.Millisecond
	// prefillRate is in tokens a second: a guess at an 8B model on one accelerator, on the safe
	// side. The slower the prefill, the more a wait for its tokens may cost.
	prefillRate = 8000

	callTimeout      = 10 * time.Second // for a call altogether
	retryAbsentAfter = 5 * time.Minute  // until a method that an engine lacked is tried again
	selfTestTimeout  = 15 * time.Second
)

// Config configures a Service. The zero value is ready.
type Config struct {
	// Budget is the least time that a request waits for its tokens; 20 ms by default. If it is too
	// short, long prompts are routed by their previous turn's tokens; if too long, a slow engine
	// delays every request by that much.
	Budget time.Duration

	// Guard calls the work of tokenizing, and reports whether that has returned without a panic. By
	// default a panic is dropped.
	Guard func(func()) bool

	// CacheBytes bounds the memory of the tokens that are remembered; 64 MiB by
	// default, some 16 million tokens.
	CacheBytes int64
	// MaxBackground bounds how many calls may continue after their request has stopped waiting; 64
	// by default. A further call is abandoned.
	MaxBackground int
	// MaxPerEngine bounds the calls in flight to one engine; 16 by default. Further requests are
	// not queued; they are routed without their tokens.
	MaxPerEngine int
	// MaxBodyBytes bounds the copies of request bodies that calls in flight hold
	// together; 256 MiB by default.
	MaxBodyBytes int64

	// Local returns a model's local method, nil where it has none. It is asked for each
	// request and must be quick.
	Local func(model string) Local
	// Preference says when the local method is used; Auto by default.
	Preference Preference
}

func (c Config) withDefaults() Config {
	c.Budget = cmp.Or(c.Budget, 20*time.Millisecond)
	c.CacheBytes = cmp.Or(c.CacheBytes, 64<<20)
	c.MaxBackground = cmp.Or(c.MaxBackground, 64)
	c.MaxPerEngine = cmp.Or(c.MaxPerEngine, 16)
	c.MaxBodyBytes = cmp.Or(c.MaxBodyBytes, 256<<20)
	c.Preference = cmp.Or(c.Preference, Auto)
	if c.Guard == nil {
		c.Guard = panics.Returns
	}
	if c.Local == nil {
		c.Local = func(string) Local { return nil }
	}
	return c
}

// bytesPerToken is what a token takes of a CBR, on average.
const bytesPerToken = 4

// budget is how long a request of the given size waits for its tokens.
func (c *Config) budget(bytes int64) time.Duration {
	prefill := float64(bytes) / bytesPerToken / prefillRate // seconds
	return max(c.Budget, time.Duration(min(budgetShare*prefill*float64(time.Second), float64(maxBudget))))
}

// Engine is one backend, as this package needs it. body must not be read any more
// once Do has failed or the response's body has been closed.
type Engine interface {
	ID() string
	Do(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error)
}

// Request is a client's request whose tokens are wanted.
type Request struct {
	Endpoint cbr.Endpoint
	// Body is the request as the engine gets it, byte for byte. It is read during
	// the call only.
	Body              bodyfilter.Text
	Model, LoRA, Salt string
	// Key is the hash of the whole prompt: requests with the same key have the same tokens. 0
	// disables caching.
	Key uint64
	// LastMessage identifies the prompt up to the end of its last message, as the next turn's
	// Earlier will. It differs from Key where unknown fields follow. 0 means Key.
	LastMessage uint64
	// Earlier are the keys of this prompt's earlier turns, newest first.
	Earlier []uint64
	// Bytes is the length of the CBR.
	Bytes int64
	// Engines may be asked for the tokens. One is chosen; the next is tried only if it does not
	// respond.
	Engines []Engine
}

// cacheKey is where the request's tokens are remembered.
func (r *Request) cacheKey() uint64 { return cmp.Or(r.LastMessage, r.Key) }

// Where an Answer's tokens come from. Further dialects of an engine's tokenizer
// count as FromTokenize.
const (
	FromRender   = "render"
	FromTokenize = "tokenize"
	FromLocal    = "local"
	FromCache    = "cache"
	FromEarlier  = "earlier"
	// FromBody is a prompt that came as token ids.
	FromBody = "body"
)

// Sources lists all sources, in a fixed order.
var Sources = [...]string{FromRender, FromTokenize, FromLocal, FromCache, FromEarlier, FromBody}

// Answer is what is known about a request's tokens.
type Answer struct {
	// Prompt shares its slices with the cache: they are never written to.
	Prompt kvindex.Prompt
	// Exact says whether these are all the tokens. Otherwise they are the tokens of an earlier
	// turn, a prefix of the prompt.
	Exact bool
	// Several says whether the request has more prompts, of which this is the first. An engine's
	// counts cover all of them.
	Several bool
	// Source is one of Sources.
	Source string
	// Miss says why the result is not exact, and is nil if it is.
	Miss *Failure

	// foundBy and epoch come from the entry.
	foundBy *methodState
	epoch   uint32
}

// Why there are no tokens.
const (
	NoTokenizer         = "no_tokenizer"         // no engine or local tokenizer can tokenize
	Deadline            = "deadline"             // not within the budget
	EngineError         = "engine_error"         // rejected, disconnected or unreadable
	UnsupportedEndpoint = "unsupported_endpoint" // no method handles this kind of request
	// MediaUnknown is for images and other media, whose tokens only a renderer knows.
	MediaUnknown = "media"
	Mismatch     = "mismatch"   // the available method has been found wrong
	Overloaded   = "overloaded" // too much in flight already
)

// Reasons lists all reasons, in a fixed order.
var Reasons = [...]string{NoTokenizer, Deadline, EngineError, UnsupportedEndpoint, MediaUnknown, Mismatch, Overloaded}

// Failure is why a request's tokens are not known.
type Failure struct {
	// Reason is one of Reasons.
	Reason string
	// Err says more, for logs.
	Err error
}

func (f *Failure) Error() string { return f.Reason + ": " + f.Err.Error() }

// Unwrap returns the cause.
func (f *Failure) Unwrap() error { return f.Err }

func newFailure(reason, format string, args ...any) *Failure {
	return &Failure{Reason: reason, Err: fmt.Errorf(format, args...)}
}

// Report is how a model's tokens are found.
type Report struct {
	Model string
	// Method is the method that requests use: render, tokenize, llamacpp, tgi or local; empty if
	// none has worked yet.
	Method string
	// Problem says why there is none.
	Problem string
	Methods []MethodReport
}

// MethodReport is what is known about one method.
type MethodReport struct {
	Method string
	// State is ready, untested, absent, mismatch, unproven (local: not compared with an engine yet)
	// or none (local: the model has no files).
	State string
	// Problem says why the method is not ready, which probes were skipped, or why its recent calls
	// failed.
	Problem string
}

// Report says which method the next request of a model uses, and the state of each.
func (s *Service) Report(name string) Report {
	m, now := s.model(name), time.Now()
	local := s.cfg.Local(name) != nil
	m.mu.Lock()
	defer m.mu.Unlock()
	r := Report{Model: name}
	for w := range m.methods {
		if one := m.methods[w].report(method(w), now, local); method(w) < chatMethods || one.State != "untested" || one.Problem != "" {
			r.Methods = append(r.Methods, one)
		}
	}
	for _, w := range m.order(now, local, s.cfg.Preference) {
		if m.methods[w].works || w == methodLocal {
			r.Method = w.String()
			break
		}
	}
	if r.Method == "" {
		r.Problem = "no tokenizing method has succeeded"
	}
	return r
}

// toleratedFailures is how many failures in a row go unreported, since the requests may be at
// fault.
const toleratedFailures = 2

// failures says how the last calls failed, empty where they did not.
func (s *methodState) failures() string {
	if s.failed <= toleratedFailures {
		return ""
	}
	return fmt.Sprintf("the last %d calls failed: %s", s.failed, s.failure)
}

func (s *methodState) report(w method, now time.Time, local bool) MethodReport {
	r := MethodReport{Method: w.String(), Problem: s.problem}
	switch {
	case w == methodLocal && !local:
		r.State, r.Problem = "none", ""
	case s.dropped:
		r.State = "mismatch"
	case now.Before(s.absent):
		r.State = "absent"
	case w == methodLocal && !s.proven:
		r.State = "unproven"
	case s.works:
		r.State = "ready"
	default:
		r.State = "untested"
	}
	switch r.State {
	case "ready", "untested", "unproven":
		r.Problem = cmp.Or(s.failures(), r.Problem)
	}
	return r
}

// idsInRequest returns the tokens of a completions request whose prompt is token ids already: no
// engine has to be asked. Among several prompts, the first counts. It is nil for every other
// prompt, and where the engine will not use them as they are.
func idsInRequest(body bodyfilter.Text) (ids []uint32, several bool) {
	var prompt []byte
	changed := false
	err := body.EachMember(func(name string, value []byte) {
		if name == "prompt" {
			prompt = value // of several, the last counts
		}
		changed = changed || rendererOnlyFields[name] && !isNull(value)
	})
	if err != nil || changed || kindOf(prompt) != '[' {
		return nil, false
	}
	if one := first(prompt); kindOf(one) == '[' {
		rest := bytes.TrimSpace(bytes.TrimSpace(prompt)[1:])
		several = len(bytes.TrimSpace(rest[len(one):])) > 1 // more than the list's end
		prompt = one
	}
	ids, err = parseIDs(prompt, len(prompt))
	if err != nil || len(ids) == 0 {
		return nil, false
	}
	return ids, several
}

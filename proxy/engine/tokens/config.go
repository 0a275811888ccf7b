package tokens

import (
	"cmp"
	"time"

	"kvca/proxy/internal/panics"
	"kvca/state/cbr"
)

// Local finds tokens without asking an engine: from a model's tokenizer and chat template. It is
// called by several goroutines at once and must not keep body.
type Local interface {
	Tokens(endpoint cbr.Endpoint, body []byte) ([]uint32, error)
}

// Preference says when a model's Local is used in place of its engines.
type Preference string

// The preferences.
const (
	// Auto takes the local method as soon as a self-test has found it equal to the
	// engine's own: it costs no round trip.
	Auto Preference = "auto"
	// PreferEngine asks engines first, and falls back to the local method if that is proven equal.
	PreferEngine Preference = "engine"
	// PreferLocal takes the local method from the start, unproven. A self-test still drops it
	// if it is wrong.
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
	// MaxBackground bounds how many calls may go on after their request has stopped
	// waiting; 64 by default. A call beyond is abandoned.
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
	// Preference says when it is used; Auto by default.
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

// budget is how long a request of so many bytes waits for its tokens.
func (c *Config) budget(bytes int64) time.Duration {
	prefill := float64(bytes) / bytesPerToken / prefillRate // seconds
	return max(c.Budget, time.Duration(min(budgetShare*prefill*float64(time.Second), float64(maxBudget))))
}

package tokens

import (
	"cmp"
	"errors"
	"fmt"
	"time"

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

// Config configures a Service. The zero value is ready.
type Config struct {
	// Budget is the least time that a request waits for its tokens; 20 ms by default. If it is too
	// short, long prompts are routed by their previous turn's tokens; if too long, a slow engine
	// delays every request by that much.
	Budget time.Duration
	// BudgetShare raises the wait above Budget, up to this fraction of the expected prefill time;
	// 0.03 by default.
	BudgetShare float64
	// MaxBudget is the longest wait for any prompt; 250 ms by default.
	MaxBudget time.Duration
	// PrefillRate is how many tokens a second an engine is thought to compute. The
	// default, 8,000, is a guess at an 8B model on one accelerator, on the safe side:
	// the slower the prefill, the more a wait for its tokens may cost.
	PrefillRate float64

	// CacheBytes bounds the memory of the tokens that are remembered; 64 MiB by
	// default, some 16 million tokens.
	CacheBytes int64
	// MaxBackground bounds how many calls may go on after their request has stopped
	// waiting; 64 by default. A call beyond is abandoned.
	MaxBackground int
	// CallTimeout is how long a call may take altogether; 10 s by default.
	CallTimeout time.Duration
	// MaxPerEngine bounds the calls in flight to one engine; 16 by default. Further requests are
	// not queued; they are routed without their tokens.
	MaxPerEngine int
	// MaxBodyBytes bounds the copies of request bodies that calls in flight hold
	// together; 256 MiB by default.
	MaxBodyBytes int64
	// LocalParallel is how many prompts are tokenized locally at once; by default as
	// many as there are processors.
	LocalParallel int

	// RetryAfter is when a method that an engine did not have is tried again; 5 minutes
	// by default.
	RetryAfter time.Duration
	// SelfTestTimeout bounds one SelfTest; 15 s by default.
	SelfTestTimeout time.Duration

	// Local returns a model's local method, nil where it has none. It is asked for each
	// request and must be quick.
	Local func(model string) Local
	// Preference says when it is used; Auto by default.
	Preference Preference
}

func (c Config) validate() error {
	var faults []error
	fault := func(bad bool, format string, args ...any) {
		if bad {
			faults = append(faults, fmt.Errorf(format, args...))
		}
	}
	fault(c.Budget < 0, "Budget is %v: want a duration above 0, or 0 for the default", c.Budget)
	fault(c.MaxBudget < 0, "MaxBudget is %v: want a duration above 0, or 0 for the default", c.MaxBudget)
	fault(c.MaxBudget > 0 && c.Budget > c.MaxBudget, "Budget is %v: want at most MaxBudget, %v", c.Budget, c.MaxBudget)
	fault(!(c.BudgetShare >= 0 && c.BudgetShare <= 1), "BudgetShare is %v: want a share from 0 to 1", c.BudgetShare)
	fault(!(c.PrefillRate >= 0), "PrefillRate is %v: want tokens a second, or 0 for the default", c.PrefillRate)
	fault(c.CacheBytes < 0, "CacheBytes is %d: want a size above 0, or 0 for the default", c.CacheBytes)
	fault(c.MaxBackground < 0, "MaxBackground is %d: want a count above 0, or 0 for the default", c.MaxBackground)
	fault(c.CallTimeout < 0, "CallTimeout is %v: want a duration above 0, or 0 for the default", c.CallTimeout)
	fault(c.MaxPerEngine < 0, "MaxPerEngine is %d: want a count above 0, or 0 for the default", c.MaxPerEngine)
	fault(c.MaxBodyBytes < 0, "MaxBodyBytes is %d: want a size above 0, or 0 for the default", c.MaxBodyBytes)
	fault(c.LocalParallel < 0, "LocalParallel is %d: want a count above 0, or 0 for the default", c.LocalParallel)
	fault(c.RetryAfter < 0, "RetryAfter is %v: want a duration above 0, or 0 for the default", c.RetryAfter)
	fault(c.SelfTestTimeout < 0, "SelfTestTimeout is %v: want a duration above 0, or 0 for the default", c.SelfTestTimeout)
	switch c.Preference {
	case "", Auto, PreferEngine, PreferLocal:
	default:
		fault(true, "Preference is %q: want auto, engine or local", c.Preference)
	}
	return errors.Join(faults...)
}

func (c Config) withDefaults(processors int) Config {
	c.Budget = cmp.Or(c.Budget, 20*time.Millisecond)
	c.BudgetShare = cmp.Or(c.BudgetShare, 0.03)
	c.MaxBudget = cmp.Or(c.MaxBudget, max(c.Budget, 250*time.Millisecond))
	c.Budget = min(c.Budget, c.MaxBudget)
	c.PrefillRate = cmp.Or(c.PrefillRate, 8000)
	c.CacheBytes = cmp.Or(c.CacheBytes, 64<<20)
	c.MaxBackground = cmp.Or(c.MaxBackground, 64)
	c.CallTimeout = cmp.Or(c.CallTimeout, 10*time.Second)
	c.MaxPerEngine = cmp.Or(c.MaxPerEngine, 16)
	c.MaxBodyBytes = cmp.Or(c.MaxBodyBytes, 256<<20)
	c.LocalParallel = cmp.Or(c.LocalParallel, processors)
	c.RetryAfter = cmp.Or(c.RetryAfter, 5*time.Minute)
	c.SelfTestTimeout = cmp.Or(c.SelfTestTimeout, 15*time.Second)
	c.Preference = cmp.Or(c.Preference, Auto)
	if c.Local == nil {
		c.Local = func(string) Local { return nil }
	}
	return c
}

// bytesPerToken is what a token takes of a CBR, on average.
const bytesPerToken = 4

// budget is how long a request of so many bytes waits for its tokens.
func (c *Config) budget(bytes int64) time.Duration {
	prefill := float64(bytes) / bytesPerToken / c.PrefillRate // seconds
	share := c.BudgetShare * prefill * float64(time.Second)
	if share >= float64(c.MaxBudget) {
		return c.MaxBudget
	}
	return max(c.Budget, time.Duration(share))
}

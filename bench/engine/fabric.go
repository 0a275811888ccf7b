package engine

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Protocol is how a prompt's KV cache gets from the prefill engine to the decode engine.
type Protocol uint8

// The protocols that a Fabric speaks.
const (
	NIXLPull    Protocol = iota // vLLM: the prefill leg's answer has the parameters for the decode leg
	NIXLPush                    // as NIXLPull, and both legs need the same X-Request-Id
	SGLangRooms                 // SGLang: both legs have one body, and meet by its bootstrap_room
)

// FabricConfig describes the network between engines that transfer KV cache.
type FabricConfig struct {
	// Protocol is what all its engines speak; NIXLPull by default.
	Protocol Protocol
	// Lease is how long a vLLM prefill engine keeps blocks for the decode leg; 30 s by default. Gateways count on this time, so
	// ServerConfig.Speedup does not shorten it.
	Lease time.Duration
	// TokensPerSecond is the rate of one transfer in the engine's time; 100,000 by default.
	TokensPerSecond float64
}

// FabricStats counts what the engines of a Fabric have seen.
type FabricStats struct {
	PrefillLegs, DecodeLegs int // that reached an engine, whatever it answered
	Plain                   int // requests that were no leg
	Transfers               int // prompts that reached a decode engine
	Failed                  int // transfers that did not take place because of the prefill engine
	Expired                 int // leases that ended without a decode leg
	Held                    int // leases that wait for their decode leg at present
	Waiting                 int // SGLang legs that wait for the other leg at present
	Violations              int
}

// Fabric connects the simulated engines of one process and checks the gateway in front of them. It records as a violation
// whatever would make a real engine answer wrongly, hang or die. It has no goroutine and is safe for concurrent use.
type Fabric struct {
	cfg FabricConfig

	mu         sync.Mutex
	stats      FabricStats
	violations []error           // the first maxViolations
	leases     map[string]*lease // by remote_request_id, until claimed or expired
	lastLease  int
	rooms      map[int64]*room // the last maxRooms
	roomOrder  []int64         // oldest first
}

const maxViolations = 32

// NewFabric returns a fabric without engines. An engine joins it by ServerConfig.Transfer.
func NewFabric(cfg FabricConfig) *Fabric {
	cfg.Lease = cmp.Or(cfg.Lease, 30*time.Second)
	cfg.TokensPerSecond = cmp.Or(cfg.TokensPerSecond, 100_000)
	return &Fabric{cfg: cfg, leases: map[string]*lease{}, rooms: map[int64]*room{}}
}

// Stats returns the counts since NewFabric.
func (f *Fabric) Stats() FabricStats {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expireLeases()
	stats := f.stats
	stats.Held = len(f.leases)
	return stats
}

// Check returns the violations so far, and an error for legs that still wait. Call it when all requests have ended. A lease that
// is still held is no violation, since a client may leave between the legs: Stats has their number.
func (f *Fabric) Check() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := errors.Join(f.violations...)
	if f.stats.Waiting > 0 {
		err = errors.Join(err, fmt.Errorf("%d legs wait alone", f.stats.Waiting))
	}
	return err
}

// add changes a member of f.stats.
func (f *Fabric) add(counter *int, n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	*counter += n
}

// violation records a fault of the gateway and returns the engine's answer to it.
func (f *Fabric) violation(status int, format string, args ...any) error {
	err := &apiError{Status: status, Kind: "TransferViolation", Message: fmt.Sprintf(format, args...)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stats.Violations++; len(f.violations) < maxViolations {
		f.violations = append(f.violations, err)
	}
	return err
}

package recording

import (
	"errors"
	"fmt"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/trace"
	"kvca/router"
	"kvca/router/fleet"
)

// Line is one request. Its first four fields are Mooncake's. Times are in milliseconds.
type Line struct {
	Timestamp int64    `json:"timestamp"`
	Input     int      `json:"input_length"`
	Output    int      `json:"output_length"`
	HashIDs   []uint64 `json:"hash_ids"`

	Version int    `json:"kvca_version"`
	ID      uint64 `json:"request"`
	Model   string `json:"model"`
	// Units has an ID for each 128 tokens of the prompt and the response together. The number of
	// units is rounded to the nearest.
	Units    []Run   `json:"units"`
	Cached   int     `json:"cached_length"`
	TTFT     float64 `json:"ttft_ms,omitempty"` // 0 unless it was streamed
	Duration float64 `json:"duration_ms"`
	// Engine is the number of the engine that got the request, counted from 1. It is 0 if none did,
	// or if the file does not say.
	Engine int `json:"engine_number,omitempty"`
	// Estimated says that the engine did not report all token counts.
	Estimated bool `json:"estimated,omitempty"`
	FollowUp  bool `json:"follow_up,omitempty"`
	// After is the ID of the turn that this one continues, 0 for none.
	After   uint64 `json:"after,omitempty"`
	Session uint64 `json:"session,omitempty"`
	Parent  uint64 `json:"parent_session,omitempty"`
	Agent   bool   `json:"agent,omitempty"`
	// KVEvents says that the KV index took part in the decision.
	KVEvents bool `json:"kv_events,omitempty"`
	// Unanswered says why there was no complete response: tap.Refused, tap.Abandoned or tap.Failed.
	// Output is then the length of another answer.
	Unanswered string `json:"unanswered,omitempty"`
	// Retries is the ID of an unanswered request that this one repeats, 0 for none.
	Retries uint64 `json:"retries,omitempty"`
	// Lost counts requests that the recording lacks, and that no earlier line has counted.
	Lost int `json:"lost,omitempty"`
	// Fleet is on a model's first line, and on the first after its number of engines has changed.
	Fleet *Fleet `json:"fleet,omitempty"`

	// PromptOnly means that Units covers only the prompt's whole units, as in formats that say
	// nothing about the response's content.
	PromptOnly bool `json:"-"`
	// Repeated estimates the leading tokens that the prompt shares with a recent one, for formats
	// that may lack Cached.
	Repeated int `json:"-"`
}

const (
	// Version is the version of the trace format. Readers ignore unknown fields, so adding a field
	// needs no new version.
	Version = 1
	// hashTokens is the number of tokens per hash ID in Mooncake's format.
	hashTokens = 512
	maxTokens  = 1 << 24
	maxMillis  = 1e10
)

// Run is a range of consecutive IDs: the first ID and the count.
type Run [2]uint64

// SplitRuns splits runs after count IDs, and returns copies of both parts.
func SplitRuns(runs []Run, count uint64) (first, others []Run) {
	for _, run := range runs {
		n := min(run[1], count)
		count -= n
		if n > 0 {
			first = append(first, Run{run[0], n})
		}
		if n < run[1] {
			others = append(others, Run{run[0] + n, run[1] - n})
		}
	}
	return first, others
}

// Fleet describes a model's engines. Sizes are the mean per engine, 0 if unknown.
type Fleet struct {
	Engines   int    `json:"engines"`
	Policy    string `json:"policy"`
	GPUTokens int    `json:"gpu_tokens,omitempty"`
	Layout
	// Slots is the number of llama.cpp-style slots, each of which caches one prompt. It is 0 for a
	// shared cache.
	Slots int `json:"slots,omitempty"`
	// CPUTier says that engines keep further prompts in host memory.
	CPUTier bool `json:"cpu_tier,omitempty"`
	// CPUTierSize is that memory as a multiple of the GPU's cache.
	CPUTierSize float64 `json:"cpu_tier_size,omitempty"`
	// MixedLayouts says that some engines have another kind of attention than Layout.
	MixedLayouts bool `json:"mixed_layouts,omitempty"`
	// AutoMaxActive says that --max-active was auto. MaxActive is then 0.
	AutoMaxActive bool `json:"max_active_auto,omitempty"`
	// AutoSessionWait says that --session-wait was auto. SessionWait is then 0.
	AutoSessionWait bool `json:"session_wait_auto,omitempty"`
	// MaxActive and SessionWait, in ms, are the gateway's settings.
	MaxActive   int   `json:"max_active,omitempty"`
	SessionWait int64 `json:"session_wait_ms,omitempty"`
	// WithUnanswered says that all nodes also reported the requests that got no response.
	WithUnanswered bool `json:"with_unanswered,omitempty"`
}

// Millis turns a line's time into a duration.
func Millis(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

// Units returns the nearest number of units. Rounding down would make each turn compute half a unit
// again.
func Units(tokens int) int { return (tokens + trace.UnitTokens/2) / trace.UnitTokens }

// Names returns the id of each unit.
func (l *Line) Names() []uint64 {
	names := make([]uint64, 0, Units(l.Input+l.Output))
	for _, run := range l.Units {
		for i := range run[1] {
			names = append(names, run[0]+i)
		}
	}
	return names
}

// check validates a line that was read.
func (l *Line) check() error {
	if l.Version != Version {
		return fmt.Errorf("kvca_version is %d: want %d; a later version needs a later kvca", l.Version, Version)
	}
	var faults []error
	within := func(member string, value, least, most float64) {
		if value < least || value > most {
			faults = append(faults, fmt.Errorf("%s is %.0f: want %.0f to %.0f", member, value, least, most))
		}
	}
	within("timestamp", float64(l.Timestamp), 0, 1000*lastEpochSecond)
	within("input_length", float64(l.Input), 1, maxTokens)
	within("output_length", float64(l.Output), 1, maxTokens)
	within("cached_length", float64(l.Cached), 0, float64(max(l.Input, 0)))
	within("duration_ms", l.Duration, 0, maxMillis)
	within("ttft_ms", l.TTFT, 0, l.Duration)
	if f := l.Fleet; f != nil {
		within("fleet.engines", float64(f.Engines), 1, sim.MaxBackends)
		within("fleet.slots", float64(f.Slots), 0, sim.MaxSlots)
		within("fleet.gpu_tokens", float64(f.GPUTokens), 0, maxSize)
		within("fleet.cpu_tier_size", f.CPUTierSize, 0, sim.MaxCPUTier)
		within("fleet.block_tokens", float64(f.BlockTokens), 0, maxTokens)
		within("fleet.pool_tokens", float64(f.PoolTokens), 0, maxSize)
		if f.PoolTokens > 0 && f.PoolTokens < f.BlockTokens {
			faults = append(faults, fmt.Errorf("fleet.pool_tokens is %d: want at least the %d of fleet.block_tokens", f.PoolTokens, f.BlockTokens))
		}
		within("fleet.checkpoint_tokens", float64(f.CheckpointTokens), 0, maxSize)
		within("fleet.max_checkpoints", float64(f.MaxCheckpoints), 0, maxSize)
		within("fleet.max_active", float64(f.MaxActive), 0, 1<<30)
		within("fleet.session_wait_ms", float64(f.SessionWait), 0, maxMillis)
	}
	units := 0.0
	for _, run := range l.Units {
		units += float64(run[1])
	}
	if want := Units(l.Input + l.Output); faults == nil && units != float64(want) {
		return fmt.Errorf("units has %.0f ids: want %d for these lengths", units, want)
	}
	return errors.Join(faults...)
}

// QueueLimit returns the gateway's --max-active, which may be fleet.AutoMaxActive.
func (f *Fleet) QueueLimit() int {
	if f.AutoMaxActive {
		return fleet.AutoMaxActive
	}
	return f.MaxActive
}

// SessionLimit returns the gateway's --session-wait, which may be router.AutoSessionWait.
func (f *Fleet) SessionLimit() time.Duration {
	if f.AutoSessionWait {
		return router.AutoSessionWait
	}
	return Millis(float64(f.SessionWait))
}

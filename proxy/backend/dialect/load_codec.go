package dialect

import (
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"math/bits"
	"slices"
)

// LoadFormat is the version of AppendLoad's format. Raise it when Load gains a field or one changes
// its meaning: a node must not mistake another release's zeros for the engine's values.
const LoadFormat = 5

var errBadLoad = errors.New("the load report is truncated, or a value is out of range")

func (l *Load) floats() []*float64 {
	s, c := &l.Scheduler, &l.Counters
	return []*float64{
		&l.Running, &l.Waiting, &l.KVUsage, &l.Start, &l.Work,
		&s.Deferred, &s.GeneratedTokens, &s.FirstTokens, &s.HitTokens, &s.StepPrefill, &s.StepDecode,
		&c.Prompt, &c.Generated, &c.Queries, &c.Hits,
	}
}

func (l *Load) sizes() []*int {
	return []*int{
		&l.CacheTokens, &l.BlockTokens, &l.HostTokens, &l.MaxAdapters, &l.HitAlignment,
		&l.Layout.BlockTokens, &l.Layout.PoolTokens, &l.Layout.CheckpointTokens, &l.Layout.MaxCheckpoints,
	}
}

func (l *Load) flags() []*bool {
	return []*bool{
		&l.Known, &l.HasKVUsage, &l.Offloads, &l.Asleep, &l.CountsSteps, &l.PrefixCachingOff, &l.isCacheDerived,
		&l.Layout.Drafts, &l.Layout.Checkpoints, &l.HasFurtherTier,
	}
}

// AppendLoad appends a load for a peer, in about 80 bytes. All numbers are uvarints.
func AppendLoad(b []byte, l *Load) []byte {
	for _, v := range l.floats() {
		b = appendFloat(b, *v)
	}
	for _, v := range l.sizes() {
		b = binary.AppendUvarint(b, uint64(*v))
	}
	var flags uint64
	for i, v := range l.flags() {
		if *v {
			flags |= 1 << i
		}
	}
	b = binary.AppendUvarint(b, flags)
	b = binary.AppendUvarint(b, uint64(l.Connector))
	b = binary.AppendUvarint(b, uint64(l.SaltlessStore))
	var name string
	if l.Dialect != nil {
		name = l.Dialect.Name
	}
	b = appendText(b, name)
	b = binary.AppendUvarint(b, uint64(len(l.LoRA)))
	for _, adapter := range l.LoRA {
		b = appendText(b, adapter)
	}
	return appendRanks(appendRanks(b, l.RankRequests), l.RankSteps)
}

func appendRanks(b []byte, values RankValues) []byte {
	b = binary.AppendUvarint(b, uint64(len(values)))
	for _, rank := range slices.Sorted(maps.Keys(values)) {
		b = binary.AppendUvarint(b, uint64(rank))
		b = appendFloat(b, values[rank])
	}
	return b
}

// appendFloat reverses the bytes, which makes whole numbers short.
func appendFloat(b []byte, v float64) []byte {
	return binary.AppendUvarint(b, bits.ReverseBytes64(math.Float64bits(v)))
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// ReadLoad reads what AppendLoad has written, and keeps nothing of b. It fails if b is too short or
// too long, or if a figure is negative, not finite, or beyond the bounds of this package.
func ReadLoad(b []byte) (Load, error) {
	var l Load
	r := loadReader{rest: b}
	for _, v := range l.floats() {
		*v = r.float()
	}
	for _, v := range l.sizes() {
		*v = int(r.number(MaxCacheTokens))
	}
	flags := r.number(math.MaxUint64)
	for i, v := range l.flags() {
		*v = flags&(1<<i) != 0
	}
	l.Connector = Connector(r.number(uint64(NIXLConnector)))
	l.SaltlessStore = SaltlessStore(r.number(uint64(HF3FS)))
	if name := r.text(); name != "" {
		l.Dialect = Named(name)
	}
	for range r.number(MaxModels) {
		l.LoRA = append(l.LoRA, r.text())
	}
	l.RankRequests = r.ranks()
	l.RankSteps = r.ranks()
	if r.failed || len(r.rest) > 0 || l.KVUsage > 1 {
		return Load{}, errBadLoad
	}
	return l, nil
}

// loadReader returns zero for what it can't read, and remembers that.
type loadReader struct {
	rest   []byte
	failed bool
}

func (r *loadReader) number(most uint64) uint64 {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 || n > most {
		r.failed = true
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

func (r *loadReader) ranks() (values RankValues) {
	for range r.number(MaxRanks) {
		rank := int(r.number(math.MaxInt32))
		values.set(rank, r.float())
	}
	return values
}

func (r *loadReader) float() float64 {
	v := math.Float64frombits(bits.ReverseBytes64(r.number(math.MaxUint64)))
	if v < 0 || math.IsNaN(v) || math.IsInf(v, 0) {
		r.failed = true
		return 0
	}
	return v
}

func (r *loadReader) text() string {
	size := r.number(math.MaxUint16)
	if size > uint64(len(r.rest)) {
		r.failed = true
		return ""
	}
	s := string(r.rest[:size])
	r.rest = r.rest[size:]
	return s
}

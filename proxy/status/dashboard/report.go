package dashboard

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
)

// report is the recent traffic of one node, or the sum of several. Nodes exchange it as JSON.
type report struct {
	// Seconds are keyed by their age, 0 for the one in progress, so the nodes' clocks need not
	// agree.
	Seconds map[int64]bucket `json:"seconds"`
	// Minute and Models cover the last Over whole seconds, at most 60.
	Minute bucket            `json:"minute"`
	Models map[string]bucket `json:"models"`
	Over   int               `json:"over_s"`
}

// Report encodes this node's last minute and its last seconds, at most 600, for a peer's
// HistoryConfig.AskPeers. It takes about 300 bytes for each second and model.
func (l *History) Report(seconds uint16) []byte {
	text, _ := json.Marshal(l.ownReport(l.sample(), seconds)) // numbers and strings can't fail
	return text
}

func (l *History) ownReport(now int64, seconds uint16) *report {
	r := &report{Seconds: make(map[int64]bucket), Models: l.modelMinutes(now)}
	var b bucket
	for age := range int64(min(max(seconds, minuteSeconds+1), keptSeconds)) {
		if !l.second(now-age, &b) {
			continue
		}
		if age < int64(seconds) {
			r.Seconds[age] = b
		}
		if age >= 1 && age <= minuteSeconds {
			r.Minute.merge(&b)
			r.Over = int(age)
		}
	}
	return r
}

// addPeer adds a peer's report, as window.Merge asks.
func (r *report) addPeer(_ string, peer *report) bool {
	if len(peer.Seconds) > keptSeconds || len(peer.Models) > maxModels+1 {
		return false
	}
	for age, b := range peer.Seconds {
		r.Seconds[age] = sumOfNodes(r.Seconds[age], b)
	}
	for name, b := range peer.Models {
		r.Models[name] = sumOfNodes(r.Models[name], b)
	}
	r.Minute = sumOfNodes(r.Minute, peer.Minute)
	r.Over = min(max(r.Over, peer.Over), minuteSeconds)
	return true
}

// sumOfNodes adds two nodes' buckets of the same time. Unlike in merge, the peaks add up too.
func sumOfNodes(a, b bucket) bucket {
	sum := a
	sum.merge(&b)
	sum.inFlight = a.inFlight + b.inFlight
	sum.queued = a.queued + b.queued
	return sum
}

// mapNumbers replaces each of the bucket's numbers by f's result, in their order on the wire. A
// reader skips the numbers that a later version appends.
func (s *bucket) mapNumbers(f func(uint64) uint64) {
	for _, n := range []*int64{&s.prompt, &s.cached, &s.output, &s.inFlight, &s.queued} {
		*n = int64(f(uint64(*n)))
	}
	for _, n := range []*uint32{&s.requests, &s.errors, &s.refused, &s.degraded, &s.firstByte.count} {
		*n = uint32(f(uint64(*n)))
	}
	for _, counts := range [][]uint32{s.firstByte.bins[:], s.reasons[:]} {
		for i, n := range counts {
			counts[i] = uint32(f(uint64(n)))
		}
	}
}

// MarshalText writes the numbers as varints, in base64.
func (s bucket) MarshalText() ([]byte, error) {
	var raw []byte
	s.mapNumbers(func(n uint64) uint64 {
		raw = binary.AppendUvarint(raw, n)
		return n
	})
	return base64.StdEncoding.AppendEncode(nil, raw), nil
}

// UnmarshalText reads what MarshalText writes.
func (s *bucket) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	s.mapNumbers(func(uint64) uint64 {
		n, size := binary.Uvarint(raw)
		if size <= 0 {
			err = errors.New("a bucket ends before its last number")
			return 0
		}
		raw = raw[size:]
		return n
	})
	return err
}

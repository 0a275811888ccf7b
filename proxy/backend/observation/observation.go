// Package observation defines the message in which a node reports a probe to its peers, and its
// encoding. It has no clock and no lock.
package observation

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"kvca/proxy/backend/dialect"
)

// Kind is a kind of probe.
type Kind uint8

// The kinds. Their numbers are part of the peer protocol.
const (
	Health Kind = iota
	Metrics
	Models

	// Kinds is the number of kinds.
	Kinds
)

// Observation is the outcome of one probe.
type Observation struct {
	Kind Kind
	// Address is a hash of the URL that was asked. Nodes may have different URLs for one backend.
	Address uint64
	// Took is how long the probe took, and Next is the time until the sender begins its next one.
	// Both are sent in milliseconds.
	Took, Next time.Duration
	// Digest summarizes what a health check or a reading of the models has found. A peer compares
	// it with its own.
	Digest uint64
	// Scrape is set for Metrics.
	Scrape Scrape
}

// Scrape is one reading of an engine's metrics, or a failed one.
type Scrape struct {
	// MetricsStatus is the HTTP status of the metrics. Status is the same, unless the engine has
	// none and reports its load at another path. Each is 0 if no readable response came.
	MetricsStatus, Status int
	// Load is valid if Status is 200.
	Load dialect.Load
	// Booked is how many of the cluster's sequences Load may count.
	Booked int64
	// Every is the sender's interval between scrapes, which grows while the engine is idle.
	Every time.Duration
}

// ErrOtherRelease says that an observation is of a kind or format that this release does not know.
// The sender is not at fault.
var ErrOtherRelease = errors.New("the probe result is from another release")

var errCutOff = errors.New("the probe result is truncated")

// The sizes of the fixed parts. Integers are little endian.
const (
	headBytes   = 1 + 8 + 4 + 4 // kind, address, took, next
	digestBytes = 8             // a later release may add to it
	// scrapeBytes covers dialect.LoadFormat, both statuses, Booked and Every. The load follows.
	scrapeBytes = 1 + 2 + 2 + 4 + 4
)

// Append appends the observation in the form that Read reads.
func (o *Observation) Append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(append(b, byte(o.Kind)), o.Address)
	b = appendDuration(b, o.Took)
	b = appendDuration(b, o.Next)
	if o.Kind != Metrics {
		return binary.LittleEndian.AppendUint64(b, o.Digest)
	}
	s := &o.Scrape
	b = append(b, dialect.LoadFormat)
	b = binary.LittleEndian.AppendUint16(b, uint16(s.MetricsStatus))
	b = binary.LittleEndian.AppendUint16(b, uint16(s.Status))
	b = appendCount(b, s.Booked)
	b = appendDuration(b, s.Every)
	return dialect.AppendLoad(b, &s.Load)
}

func appendCount(b []byte, n int64) []byte {
	return binary.LittleEndian.AppendUint32(b, uint32(min(max(n, 0), math.MaxUint32)))
}

func appendDuration(b []byte, d time.Duration) []byte { return appendCount(b, d.Milliseconds()) }

// Read decodes an observation, and keeps nothing of b. Any error but ErrOtherRelease says that b is
// malformed.
func Read(b []byte) (o Observation, err error) {
	if len(b) > 0 && Kind(b[0]) >= Kinds {
		return o, ErrOtherRelease
	}
	if len(b) < headBytes {
		return o, errCutOff
	}
	o = Observation{Kind: Kind(b[0]), Address: binary.LittleEndian.Uint64(b[1:]), Took: readDuration(b[9:]), Next: readDuration(b[13:])}
	b = b[headBytes:]
	switch {
	case o.Kind == Metrics:
		o.Scrape, err = readScrape(b)
	case len(b) < digestBytes:
		err = errCutOff
	default:
		o.Digest = binary.LittleEndian.Uint64(b)
	}
	return o, err
}

func readScrape(b []byte) (Scrape, error) {
	if len(b) > 0 && b[0] != dialect.LoadFormat {
		return Scrape{}, ErrOtherRelease
	}
	if len(b) < scrapeBytes {
		return Scrape{}, errCutOff
	}
	load, err := dialect.ReadLoad(b[scrapeBytes:])
	if err != nil {
		return Scrape{}, fmt.Errorf("read a scrape: %w", err)
	}
	return Scrape{
		MetricsStatus: int(binary.LittleEndian.Uint16(b[1:])),
		Status:        int(binary.LittleEndian.Uint16(b[3:])),
		Booked:        int64(binary.LittleEndian.Uint32(b[5:])),
		Every:         readDuration(b[9:]),
		Load:          load,
	}, nil
}

func readDuration(b []byte) time.Duration {
	return time.Duration(binary.LittleEndian.Uint32(b)) * time.Millisecond
}

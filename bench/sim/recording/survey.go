package recording

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// survey is the summary of a file's requests that the first pass builds, in time buckets. Its
// memory does not grow with the file, because a longer file gets wider buckets.
type survey struct {
	models       map[string]*timeline
	bucketMillis float64
	buckets      int // of all models
	requests     int // of all models
	nameBytes    int
	// start and end are the earliest and the latest arrival, in ms.
	start, end float64
	lost       int
}

// Bounds of a survey's memory.
const (
	firstBucketMillis = 1000
	maxBuckets        = 1 << 18
	maxModels         = maxBuckets / 4
	maxNameBytes      = 16 << 20
)

// timeline is one model's part of a survey.
type timeline struct {
	requests int
	buckets  map[float64]*bucket // by their start
	// fewest and most are the smallest and the largest size of the model's fleet, or 0 if the file
	// does not say.
	fewest, most int
}

// bucket has the requests of one model that arrived in the same survey.bucketMillis.
type bucket struct {
	demand
	firstLine, lastLine int
	// fleet is the latest one that these requests describe, nil for none, and fleetAt its time in
	// ms.
	fleet   *Fleet
	fleetAt float64
}

func newSurvey() *survey {
	return &survey{models: make(map[string]*timeline), bucketMillis: firstBucketMillis, start: math.Inf(1), end: math.Inf(-1)}
}

// add counts a request. It fails if the file has more models than any fleet serves.
func (s *survey) add(e *entry) error {
	t := s.models[e.Model]
	if t == nil {
		s.nameBytes += len(e.Model)
		if len(s.models) == maxModels || s.nameBytes > maxNameBytes {
			return fmt.Errorf("the file has more than %d models, or %d MiB of their names: want the same name in all requests for a model", maxModels, maxNameBytes>>20)
		}
		t = &timeline{buckets: make(map[float64]*bucket)}
		s.models[e.Model] = t
	}
	t.requests++
	s.requests++
	if e.Fleet != nil {
		t.fewest = min(cmp.Or(t.fewest, e.Fleet.Engines), e.Fleet.Engines)
		t.most = max(t.most, e.Fleet.Engines)
	}
	s.start = min(s.start, e.millis)
	s.end = max(s.end, e.millis)
	s.lost += e.Lost
	s.merge(t, bucket{demand: e.demand(), firstLine: e.number, lastLine: e.number, fleet: e.Fleet, fleetAt: e.millis})
	for s.buckets > maxBuckets {
		s.widenBuckets()
	}
	return nil
}

// merge adds requests to the bucket of their time.
func (s *survey) merge(t *timeline, more bucket) {
	at := math.Floor(more.at/s.bucketMillis) * s.bucketMillis
	b := t.buckets[at]
	if b == nil {
		b = &bucket{demand: demand{at: at}, firstLine: more.firstLine}
		t.buckets[at] = b
		s.buckets++
	}
	b.add(more.demand)
	b.firstLine = min(b.firstLine, more.firstLine)
	b.lastLine = max(b.lastLine, more.lastLine)
	if more.fleet != nil && (b.fleet == nil || more.fleetAt >= b.fleetAt) {
		b.fleet, b.fleetAt = more.fleet, more.fleetAt
	}
}

func (s *survey) widenBuckets() {
	s.bucketMillis *= 2
	s.buckets = 0
	for _, t := range s.models {
		narrow := t.buckets
		t.buckets = make(map[float64]*bucket)
		for _, b := range narrow {
			s.merge(t, *b)
		}
	}
}

func (t *timeline) sortedBuckets() []*bucket {
	return slices.SortedFunc(maps.Values(t.buckets), func(a, b *bucket) int { return cmp.Compare(a.at, b.at) })
}

// fleetAt returns the fleet at that time in ms, or else the first one; nil if there is none.
func (t *timeline) fleetAt(ms float64) (fleet *Fleet) {
	for _, b := range t.sortedBuckets() {
		if b.fleet != nil && (fleet == nil || b.fleetAt <= ms) {
			fleet = b.fleet
		}
	}
	return fleet
}

// part says which of a model's requests are kept.
type part struct {
	model               string
	from, to            float64 // in ms; to is exclusive
	firstLine, lastLine int
	maxBytes            int64
	// partial says that memory holds only the peak of the requested requests.
	partial bool
}

func (p *part) has(e *entry) bool { return e.Model == p.model && e.millis >= p.from && e.millis < p.to }

// choosePart returns a model's requests between two times, or their peak if they take more than
// maxBytes.
func (s *survey) choosePart(model string, from, to float64, maxBytes int64) *part {
	p := &part{model: model, from: from, to: to, firstLine: math.MaxInt, maxBytes: maxBytes}
	buckets := slices.DeleteFunc(s.models[model].sortedBuckets(), func(b *bucket) bool { return b.at >= to || b.at+s.bucketMillis <= from })
	var sum demand
	all := make([]demand, len(buckets))
	for i, b := range buckets {
		all[i] = b.demand
		sum.add(b.demand)
	}
	p.partial = sum.bytes > maxBytes
	if p.partial {
		p.maxBytes = min(maxBytes, MaxPartBytes)
		first, end := peak(all, peakLengths)
		i, j := densest(all[first:end], math.MaxInt, p.maxBytes)
		buckets = buckets[first+i : first+j]
		p.from = max(from, buckets[0].at)
		p.to = min(to, buckets[len(buckets)-1].at+s.bucketMillis)
	}
	for _, b := range buckets {
		p.firstLine = min(p.firstLine, b.firstLine)
		p.lastLine = max(p.lastLine, b.lastLine)
	}
	return p
}

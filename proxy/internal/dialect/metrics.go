package dialect

import (
	"bytes"
	"cmp"

	"kvca/router"
)

// Load is what an engine's metrics say. Engines run several schedulers
// behind one address (data parallel ranks): counts and sizes are their sums, use
// is their mean.
type Load struct {
	// Dialect is the engine whose metrics these are, nil if their names do not tell.
	Dialect *Dialect

	Known       bool // running or waiting was there
	Running     float64
	Waiting     float64
	KVUsage     float64 // 0 to 1
	HasKVUsage  bool
	CacheTokens int  // 0 unknown
	BlockTokens int  // 0 unknown
	HostTokens  int  // of the tier in CPU memory, 0 unknown
	Offloads    bool // there is a tier behind the GPU
	LoRA        []string
	MaxAdapters int     // that one scheduler keeps in memory, 0 unknown
	Start       float64 // of the process, seconds since 1970; 0 unknown
	Work        float64 // tokens or requests ever processed: falls only at a restart
	Asleep      bool    // its weights are not in use: requests wait until it is woken
	Connector   Connector
	// CountsSteps says that Work or KVUsage changes with every step of the scheduler, as vLLM's do.
	CountsSteps bool
	// RankRequests are the running and waiting requests of each rank; nil for a single rank.
	RankRequests RankValues
	// HitAlignment is the step of cache hits in tokens, 0 unknown. Few engines tell it.
	HitAlignment int
	// Layout lacks BlockTokens.
	Layout router.Layout
	// PrefixCachingOff says that the engine reuses no prompt, by its own account.
	PrefixCachingOff bool
	// Scheduler tells why requests wait.
	Scheduler Scheduler
	// Counters are its totals of tokens.
	Counters Counters

	isCacheDerived bool // CacheTokens is a product of blocks, which the engine has not told itself
}

// mean of the samples of several schedulers.
type mean struct {
	sum float64
	n   int
}

func (m *mean) add(v float64) { m.sum, m.n = m.sum+v, m.n+1 }

func (m *mean) addSample(rest []byte) {
	if v, ok := sample(rest); ok {
		m.add(v)
	}
}

func (m mean) value() (float64, bool) {
	if m.n == 0 {
		return 0, false
	}
	return min(max(m.sum/float64(m.n), 0), 1), true
}

// RankValues is one figure by data-parallel rank. SGLang runs a process for each part of the model,
// and those of one rank all report the same requests and tokens: the greatest value counts.
type RankValues map[int]float64

// add takes a sample. Of requests there is a total without a priority beside those of each.
func (r *RankValues) add(rest []byte) {
	rank, partial := 0, false
	after := eachLabel(rest, func(name, value []byte) {
		switch string(name) {
		case "dp_rank":
			rank = number(value)
		case "priority":
			partial = len(value) > 0
		}
	})
	if v, ok := sampleValue(after); ok && v >= 0 && !partial {
		r.set(rank, v)
	}
}

// set raises a rank's figure to v. Ranks beyond MaxRanks are ignored.
func (r *RankValues) set(rank int, v float64) {
	if len(*r) == MaxRanks && (*r)[rank] == 0 {
		return
	}
	if *r == nil {
		*r = make(RankValues)
	}
	(*r)[rank] = max((*r)[rank], v)
}

func (r RankValues) sum() (all float64) {
	for _, v := range r {
		all += v
	}
	return all
}

// scraper gathers the samples that matter out of one exposition.
type scraper struct {
	load       Load
	usage      mean
	oldUsage   mean    // under an earlier name, which counts only without usage
	adaptersAt float64 // the time of load.LoRA
	awake      bool    // one scheduler says so

	running, waiting, tokens RankValues // for engines whose processes repeat a rank's figures
	stepPrefill, stepDecode  RankValues
	hostTokens               RankValues
	blocks                   RankValues // the size of the cache, where it is not told in tokens

	counts tokenCounts
	pool   vllmPool
	pools  sglangPools
}

// sampleReader takes one line of a metric. rest follows the name: labels, if any, and the value.
type sampleReader func(s *scraper, rest []byte)

// ParseMetrics reads the Prometheus text format for the few samples that are
// wanted, and skips the rest, which is nine tenths histograms, at the speed of a
// byte search. What it can't read it skips, as engines differ.
func ParseMetrics(text []byte) Load {
	var s scraper
	for line := range bytes.SplitSeq(text, []byte("\n")) {
		if len(line) > 0 && line[0] != '#' {
			s.line(line)
		}
	}
	return s.finish()
}

func (s *scraper) finish() Load {
	if v, ok := s.usage.value(); ok {
		s.load.KVUsage = v
	} else if v, ok := s.oldUsage.value(); ok {
		s.load.KVUsage = v
	}
	s.load.HasKVUsage = s.usage.n+s.oldUsage.n > 0
	if s.running != nil || s.waiting != nil {
		s.load.Known = true
		s.load.Running += s.running.sum()
		s.load.Waiting += s.waiting.sum()
	}
	for rank, running := range s.running {
		s.load.RankRequests.set(rank, running+s.waiting[rank])
	}
	if len(s.load.RankRequests) < 2 {
		s.load.RankRequests = nil
	}
	if tokens := s.tokens.sum() + s.blocks.sum()*float64(s.load.BlockTokens); tokens < MaxCacheTokens {
		s.load.CacheTokens += int(tokens)
	}
	if tokens := s.hostTokens.sum(); tokens < MaxCacheTokens {
		s.load.HostTokens += int(tokens)
	}
	s.load.Layout = cmp.Or(s.pool.layout(s.load.BlockTokens), s.pools.layout())
	s.load.Scheduler.StepPrefill = s.stepPrefill.sum()
	s.load.Scheduler.StepDecode = s.stepDecode.sum()
	s.load.Counters = s.counts.total()
	return s.load
}

func (s *scraper) line(line []byte) {
	d := dialectOfMetric(line)
	if d == nil {
		return
	}
	end := bytes.IndexAny(line[:min(len(line), maxMetricName)], "{ \t")
	if end < 0 {
		return
	}
	name, rest := line[:end], line[end:]
	s.counts.read(&d.counters, name, rest)
	if read := d.metrics[string(name)]; read != nil {
		read(s, rest)
		if d != Generic {
			s.load.Dialect = d
		}
	} else if d.readOtherMetric != nil {
		d.readOtherMetric(s, name)
	}
}

// maxMetricName is longer than every name that is read, in bytes.
const maxMetricName = 64

// dialectOfMetric goes by how a line begins. It returns nil for the metrics of other programs.
func dialectOfMetric(line []byte) *Dialect {
	for _, d := range all {
		for _, prefix := range d.metricPrefixes {
			if len(line) >= len(prefix) && string(line[:len(prefix)]) == prefix {
				return d
			}
		}
	}
	return nil
}

func (s *scraper) addRunning(rest []byte) { s.addLoad(&s.load.Running, rest) }

func (s *scraper) addWaiting(rest []byte) { s.addLoad(&s.load.Waiting, rest) }

func (s *scraper) addLoad(to *float64, rest []byte) {
	rank := 0
	after := eachLabel(rest, func(name, value []byte) {
		if string(name) == "engine" {
			rank = number(value)
		}
	})
	if v, ok := sampleValue(after); ok && v >= 0 {
		*to += v
		s.load.RankRequests.set(rank, s.load.RankRequests[rank]+v)
		s.load.Known = true
	}
}

func (s *scraper) addUsage(rest []byte) { s.usage.addSample(rest) }

func (s *scraper) addOldUsage(rest []byte) { s.oldUsage.addSample(rest) }

func (s *scraper) addWork(rest []byte) {
	if v, ok := sample(rest); ok {
		s.load.Work += v
	}
}

func (s *scraper) readStart(rest []byte) {
	if v, ok := sample(rest); ok {
		s.load.Start = max(s.load.Start, v)
	}
}

// maxBlockTokens is more than any engine's block holds.
const maxBlockTokens = 1 << 20

func (s *scraper) readBlockTokens(rest []byte) {
	if v, ok := sample(rest); ok && v > 0 && v < maxBlockTokens {
		s.load.BlockTokens = int(v)
	}
}

package dialect

import (
	"bufio"
	"bytes"
	"cmp"
	"io"
	"math"
	"strconv"
	"strings"
	"sync"

	"kvca/router/fleet"
	"kvca/router/queue/room"
)

// Load is what an engine's metrics say. Engines run several schedulers behind one address (data
// parallel ranks). Counts and sizes are their sums, and usage is their mean.
type Load struct {
	// Dialect is the engine whose metrics these are, nil if their names do not tell.
	Dialect *Dialect

	Known       bool // the metrics had Running or Waiting
	Running     float64
	Waiting     float64
	KVUsage     float64 // 0 to 1
	HasKVUsage  bool
	CacheTokens int  // 0 if unknown
	BlockTokens int  // 0 if unknown
	HostTokens  int  // size of the offloaded cache in CPU memory; 0 if unknown
	Offloads    bool // the engine has an offloaded KV cache
	// HasFurtherTier says that an offloaded cache of unknown size, such as a disk, lies behind the
	// cache of HostTokens.
	HasFurtherTier bool
	LoRA           []string
	MaxAdapters    int     // how many one scheduler keeps in memory; 0 if unknown
	Start          float64 // the process's start in Unix seconds; 0 if unknown
	Work           float64 // tokens or requests so far; falls only at a restart
	Asleep         bool    // the weights are not in use, so requests wait
	Connector      Connector
	SaltlessStore  SaltlessStore
	// CountsSteps says that Work or KVUsage changes with every step of the scheduler, as vLLM's do.
	CountsSteps bool
	// RankRequests are the running and waiting requests of each rank; nil for a single rank.
	RankRequests RankValues
	// RankSteps has a figure for each rank that changes with every step of its scheduler; nil for a
	// single rank, and where that is unknown.
	RankSteps RankValues
	// HitAlignment is the step of cache hits in tokens, 0 unknown. Few engines report it.
	HitAlignment int
	// Layout says how the model's attention uses the cache. Its BlockTokens is not set: see the
	// field above.
	Layout fleet.Layout
	// PrefixCachingOff says that the engine reports its prefix cache as disabled.
	PrefixCachingOff bool
	// Scheduler tells why requests wait.
	Scheduler Scheduler
	// Counters are the engine's totals of tokens.
	Counters Counters

	isCacheDerived bool // CacheTokens was computed from blocks, not reported
}

// mean averages the samples of several schedulers.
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
// and the processes of one rank all report the same requests and tokens: the greatest value counts.
type RankValues map[int]float64

// add records a sample. For requests, SGLang reports a total without a priority label, and a count
// for each priority.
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
	adapters   []byte  // the labels of the newest series of adapters
	adaptersAt float64 // its time
	awake      bool    // one scheduler says so

	running, waiting, tokens RankValues // for engines whose processes repeat a rank's figures
	stepPrefill, stepDecode  RankValues
	hostTokens               RankValues
	blocks                   RankValues // the size of the cache, if it is not reported in tokens

	counts tokenCounts
	pool   vllmPool
	pools  sglangPools
}

// sampleReader reads one line of a metric. rest follows the name: labels, if any, and the value. It
// is valid only during the call.
type sampleReader func(s *scraper, rest []byte)

// MetricsParser reads the Prometheus text format for the few samples that are wanted. It skips the
// rest, which is 90 % histograms, at the speed of a byte search. What it can't read it skips too,
// as engines differ. The zero value is ready.
type MetricsParser struct{ s scraper }

// maxMetricsLine bounds a line, in bytes. A longer one is skipped. A page has no bound: vLLM's
// grows with each list of adapters that it has ever run.
const maxMetricsLine = 256 << 10

// lineReaders are shared by all watchers, since few of them read at the same time.
var lineReaders = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, maxMetricsLine) }}

// Parse adds the samples of one page. It fails only if page does.
func (p *MetricsParser) Parse(page io.Reader) error {
	lines := lineReaders.Get().(*bufio.Reader)
	defer lineReaders.Put(lines)
	lines.Reset(page)
	defer lines.Reset(nil)
	for isRest := false; ; { // isRest: the remainder of a line that is too long
		line, err := lines.ReadSlice('\n')
		switch {
		case err == bufio.ErrBufferFull:
			isRest = true
			continue
		case err != nil && err != io.EOF:
			return err
		case !isRest && len(line) > 0 && line[0] != '#':
			p.s.line(bytes.TrimSuffix(line, []byte("\n")))
		}
		if err == io.EOF {
			return nil
		}
		isRest = false
	}
}

// Load returns what the pages say together. Call it once, after the last of them.
func (p *MetricsParser) Load() Load { return p.s.finish() }

func (s *scraper) finish() Load {
	if v, ok := s.usage.value(); ok {
		s.load.KVUsage = v
	} else if v, ok := s.oldUsage.value(); ok {
		s.load.KVUsage = v
	}
	s.readAdapters()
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
	if len(s.load.RankSteps) < 2 {
		s.load.RankSteps = nil
	}
	if tokens := s.tokens.sum() + s.blocks.sum()*float64(s.load.BlockTokens); tokens < MaxCacheTokens {
		s.load.CacheTokens += int(tokens)
	}
	if tokens := max(s.hostTokens.sum(), s.pool.tierTokens(s.load.CacheTokens)); tokens < MaxCacheTokens {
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

// dialectOfMetric identifies the engine by a line's prefix. It returns nil for the metrics of other
// programs.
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
	if rank, v, ok := rankSample(rest); ok {
		*to += v
		s.load.RankRequests.set(rank, s.load.RankRequests[rank]+v)
		s.load.Known = true
	}
}

// addRankStep adds a sample to its rank's Load.RankSteps.
func (s *scraper) addRankStep(rest []byte) {
	if rank, v, ok := rankSample(rest); ok {
		s.load.RankSteps.set(rank, s.load.RankSteps[rank]+v)
	}
}

// rankSample reads a sample that is not negative, with the rank in its label engine.
func rankSample(rest []byte) (rank int, v float64, ok bool) {
	after := eachLabel(rest, func(name, value []byte) {
		if string(name) == "engine" {
			rank = number(value)
		}
	})
	v, ok = sampleValue(after)
	return rank, v, ok && v >= 0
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

// eachLabel calls visit for each label of a sample and returns what follows
// them: nil if the labels can't be read. Without a visitor it only skips them.
func eachLabel(rest []byte, visit func(name, value []byte)) []byte {
	if len(rest) == 0 || rest[0] != '{' {
		return rest
	}
	rest = rest[1:]
	for {
		rest = bytes.TrimLeft(rest, ", \t")
		if len(rest) > 0 && rest[0] == '}' {
			return rest[1:]
		}
		eq := bytes.IndexByte(rest, '=')
		if eq < 0 {
			return nil
		}
		name := bytes.TrimRight(rest[:eq], " \t")
		value, after, ok := quoted(bytes.TrimLeft(rest[eq+1:], " \t"))
		if !ok {
			return nil
		}
		if visit != nil {
			visit(name, value)
		}
		rest = after
	}
}

// quoted splits a quoted string from what follows it. It allocates only where
// there is an escape to undo.
func quoted(text []byte) (value, rest []byte, ok bool) {
	if len(text) == 0 || text[0] != '"' {
		return nil, nil, false
	}
	text = text[1:]
	escaped := false
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '\\':
			escaped = true
			i++
		case '"':
			if escaped {
				return []byte(unescaper.Replace(string(text[:i]))), text[i+1:], true
			}
			return text[:i], text[i+1:], true
		}
	}
	return nil, nil, false
}

// unescaper undoes the three escapes of the text format.
var unescaper = strings.NewReplacer(`\n`, "\n", `\\`, `\`, `\"`, `"`)

// number parses a count in a label. "None" and invalid text give 0, which means unknown.
func number(text []byte) int {
	n, err := strconv.ParseInt(string(text), 10, 40)
	if err != nil || n < 0 {
		return 0
	}
	return int(n)
}

// sample returns the value after a name, with or without labels.
func sample(rest []byte) (float64, bool) { return sampleValue(eachLabel(rest, nil)) }

func sampleValue(rest []byte) (float64, bool) {
	rest = bytes.TrimLeft(rest, " \t")
	if i := bytes.IndexAny(rest, " \t\r"); i >= 0 {
		rest = rest[:i] // a time stamp follows
	}
	v, err := strconv.ParseFloat(string(rest), 64)
	return v, err == nil && !math.IsNaN(v) && !math.IsInf(v, 0)
}

// Counters are an engine's totals of tokens since its start, over all its clients. A total that the
// engine does not report is 0.
type Counters struct {
	// Prompt includes the tokens that came from the cache.
	Prompt, Generated float64
	// Queries is the number of prompt tokens that were looked up, and Hits is how many were found
	// in the cache.
	Queries, Hits float64
}

// Since returns what was counted after an earlier reading. ok is false if a total has fallen, as at
// a restart.
func (c Counters) Since(earlier Counters) (d Counters, ok bool) {
	d = Counters{c.Prompt - earlier.Prompt, c.Generated - earlier.Generated, c.Queries - earlier.Queries, c.Hits - earlier.Hits}
	return d, min(d.Prompt, d.Generated, d.Queries, d.Hits) >= 0
}

// Plus returns the sums of both.
func (c Counters) Plus(o Counters) Counters {
	return Counters{c.Prompt + o.Prompt, c.Generated + o.Generated, c.Queries + o.Queries, c.Hits + o.Hits}
}

// counterNames are the metrics from which Counters are read. Each is optional.
type counterNames struct {
	prompt, generated string
	// cached is a part of prompt. omitsZero says that it is absent until the first hit.
	cached    string
	omitsZero bool
	// queries and hits count only without cached, since they leave out the offloaded caches.
	queries, hits string
}

// tokenCounts gathers the counters of one exposition.
type tokenCounts struct {
	Counters
	cached    float64
	hasCached bool
}

func (t *tokenCounts) read(names *counterNames, name, rest []byte) {
	switch string(name) {
	case names.prompt:
		addCount(&t.Prompt, rest)
		t.hasCached = t.hasCached || names.omitsZero
	case names.generated:
		addCount(&t.Generated, rest)
	case names.cached:
		addCount(&t.cached, rest)
		t.hasCached = true
	case names.queries:
		addCount(&t.Queries, rest)
	case names.hits:
		addCount(&t.Hits, rest)
	}
}

func (t *tokenCounts) total() Counters {
	c := t.Counters
	if t.hasCached {
		c.Queries, c.Hits = c.Prompt, t.cached
	}
	return c
}

// Scheduler holds the figures that distinguish a wait for a slot from other waits.
type Scheduler struct {
	// Deferred is the part of Load.Waiting that waits for a KV transfer, an adapter or a grammar.
	Deferred float64
	// GeneratedTokens is the part of Load.Work that is not prompt tokens.
	GeneratedTokens float64
	// FirstTokens counts the sequences whose prefill has ended.
	FirstTokens float64
	// HitTokens is the part of Load.Work that came from the prefix cache.
	HitTokens float64
	// StepPrefill and StepDecode are the tokens that the steps have computed. Only SGLang reports
	// them.
	StepPrefill, StepDecode float64
}

// RoomSince returns what the router needs to judge whether the engine has capacity: its requests,
// and how many prompt tokens it has computed since the previous reading. PromptsFillSteps says that
// prefill takes up the engine's steps.
//
// The first case is vLLM, whose Counters have a prompt at its first token. The second is SGLang.
// Its Counters have a prompt only at the end of the response, so the tokens of its steps count
// instead.
func (l *Load) RoomSince(previous *Load) fleet.EngineMetrics {
	const most = 1 << 20                              // sequences
	waiting := max(l.Waiting-l.Scheduler.Deferred, 0) // other requests overtake a deferred one
	m := fleet.EngineMetrics{Known: l.Known, Running: int64(min(l.Running, most)), Waiting: int64(min(waiting, most))}
	counted, ok := l.Counters.Since(previous.Counters)
	switch {
	case !ok:
	case l.CountsSteps && previous.CountsSteps:
		m.CountsPrefill = l.Counters.Prompt > 0
		m.ComputedTokens = counted.Prompt - counted.Hits
		m.PromptsFillSteps = l.progressSince(previous).PromptsFillSteps(l.Running)
	case l.Scheduler.StepPrefill > 0 && previous.Scheduler.StepPrefill > 0:
		m.CountsPrefill = true
		m.ComputedTokens = l.Scheduler.StepPrefill - previous.Scheduler.StepPrefill
		// A step decodes one token of each running request, so the decoded tokens over those
		// requests are the number of steps.
		m.PromptsFillSteps = m.ComputedTokens*max(l.Running, 1) > room.BusyStepTokens*(l.Scheduler.StepDecode-previous.Scheduler.StepDecode)
	}
	m.ComputedTokens = min(max(m.ComputedTokens, 0), MaxCacheTokens)
	return m
}

// progressSince is for an engine that CountsSteps.
func (l *Load) progressSince(previous *Load) room.Progress {
	generated := l.Scheduler.GeneratedTokens - previous.Scheduler.GeneratedTokens
	return room.Progress{
		Prefill:     l.Work - previous.Work - (l.Scheduler.HitTokens - previous.Scheduler.HitTokens) - generated,
		Generated:   generated,
		FirstTokens: l.Scheduler.FirstTokens - previous.Scheduler.FirstTokens,
		CacheGrowth: (l.KVUsage - previous.KVUsage) * float64(l.CacheTokens),
	}
}

// addCount adds a sample that is not negative to a sum.
func addCount(sum *float64, rest []byte) {
	if v, ok := sample(rest); ok && v >= 0 {
		*sum += v
	}
}

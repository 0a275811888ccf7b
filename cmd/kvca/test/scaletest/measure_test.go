package scaletest

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
)

// figures has the measurements of one phase of a run.
type figures struct {
	Phase string
	// These describe the engines. Output (in tokens), Scrapes and Probes are rates per engine and
	// second. Cached is the share of the prompt tokens that were cached.
	Output, Cached, Scrapes, Probes float64
	// Loads has the clients' figures, by the name of the load.
	Loads map[string]loadFigures
	// Waiters is the number of queued requests on all nodes at the phase's start or end, whichever
	// is less.
	Waiters float64
	// Ownerless is the share of the reservations that were made without a reply from the backend's
	// owner.
	Ownerless, LostLinks float64
	// Traffic is the bytes that the nodes send each other on their links, per response.
	Traffic float64
	// Series is the largest number of Prometheus series that any node exports.
	Series float64
	// Busy is the fraction of the time that the busiest node has spent scheduling.
	Busy float64
	// These are per response: how often the request entered the queue, and the scheduler's steps.
	Entries, EnginesRead, WaitersVisited float64
}

// loadFigures describes the requests that ended in a phase, or that got their first token in it.
// Times are in seconds.
type loadFigures struct {
	Answers, Failed, Tokens float64
	Answer, Token           float64 // the mean latency and the mean time per token
	// Spent is the total time that requests spent within the phase, divided by the number of
	// responses. In a steady state, that is the mean latency (Little's law). Unlike Answer, it
	// includes requests that are still queued, so it does not reward queueing them for longer.
	Spent float64
	// FirstP90 is the p90 time to first token. A request without a token at the end of the phase
	// counts with its wait so far.
	FirstP90 float64
}

func (f figures) String() string {
	text := fmt.Sprintf("%-9s output %.1f tokens/s, cached %.1f%%, scrapes %.1f/s, probes %.1f/s, ownerless %.2f%%, lost links %.0f, series %.0f",
		f.Phase, f.Output, 100*f.Cached, f.Scrapes, f.Probes, 100*f.Ownerless, f.LostLinks, f.Series)
	if f.Traffic > 0 {
		text += fmt.Sprintf(", traffic %.1f kB an answer", f.Traffic/1000)
	}
	if f.Entries > 0 {
		text += fmt.Sprintf("\n%9s %.0f waiters, scheduler busy %.0f%%; for an answer: entries %.2f, engines read %.1f, waiters visited %.1f",
			"", f.Waiters, 100*f.Busy, f.Entries, f.EnginesRead, f.WaitersVisited)
	}
	for _, name := range slices.Sorted(maps.Keys(f.Loads)) {
		l := f.Loads[name]
		text += fmt.Sprintf("\n%9s %s: %.0f answers, %.0f failed, mean %.3f s (%.3f with those that wait), first token p90 %.2f s, token %.1f ms",
			"", name, l.Answers, l.Failed, l.Answer, l.Spent, l.FirstP90, 1000*l.Token)
	}
	return text
}

// snapshot is the counters of a world at one moment.
type snapshot struct {
	at              time.Duration
	engines         engine.Stats
	scrapes, probes int64
	nodes           map[*gateway]metrics
}

// metrics has a node's series by name with labels, and their sums by name alone.
type metrics map[string]float64

// allSeries is the key under which metrics counts the series of a whole page.
const allSeries = "all series"

func (w *world) snapshot() snapshot {
	s := snapshot{nodes: w.readNodes(), at: w.now(), scrapes: w.scrapes.Load(), probes: w.probes.Load()}
	w.mu.Lock()
	defer w.mu.Unlock()
	s.engines = w.lost
	for _, e := range w.engines {
		addStats(&s.engines, e)
	}
	return s
}

func addStats(sum *engine.Stats, e *nodetest.Engine) {
	e.Inspect(func(e *engine.Engine) {
		sum.PromptTokens += e.Stats().PromptTokens
		sum.CachedTokens += e.Stats().CachedTokens
		sum.OutputTokens += e.Stats().OutputTokens
	})
}

// readNodes returns the live nodes' metrics about the cluster, the links and the queue.
func (w *world) readNodes() map[*gateway]metrics {
	all := make(map[*gateway]metrics)
	for _, g := range w.gateways {
		if !g.isKilled.Load() {
			all[g] = parseMetrics(w.admin(g, "/metrics"))
		}
	}
	return all
}

func (w *world) admin(g *gateway, path string) string {
	r := must(http.NewRequest(http.MethodGet, "http://"+g.admin+path, nil))
	r.Header.Set("Authorization", "Bearer "+nodetest.Key("admin"))
	answer := must(w.client.Do(r))
	defer answer.Body.Close()
	return string(must(io.ReadAll(answer.Body)))
}

func parseMetrics(page string) metrics {
	m := make(metrics)
	for line := range strings.Lines(page) {
		if !strings.HasPrefix(line, "#") {
			m[allSeries]++
		}
		if !strings.HasPrefix(line, "kvca_cluster") && !strings.HasPrefix(line, "kvca_link") && !strings.HasPrefix(line, "kvca_queue") {
			continue
		}
		end := strings.LastIndexByte(line, ' ')
		value := must(strconv.ParseFloat(strings.TrimSpace(line[end:]), 64))
		m[line[:end]] += value
		if name, _, hasLabels := strings.Cut(line, "{"); hasLabels {
			m[name] += value
		}
	}
	return m
}

// of returns a metric's value. It panics for an unknown metric, because a zero would pass every
// bound.
func (m metrics) of(name string) float64 {
	value, isKnown := m[name]
	if !isKnown {
		panic("no node has the metric " + name)
	}
	return value
}

// since returns the figures of the time since an earlier snapshot.
func (w *world) since(before snapshot, phase string) figures {
	after := w.snapshot()
	seconds := (after.at - before.at).Seconds()
	perEngine := seconds * float64(w.Engines)
	f := figures{
		Phase: phase, Output: float64(after.engines.OutputTokens-before.engines.OutputTokens) / perEngine,
		Cached:  float64(after.engines.CachedTokens-before.engines.CachedTokens) / float64(max(after.engines.PromptTokens-before.engines.PromptTokens, 1)),
		Scrapes: float64(after.scrapes-before.scrapes) / perEngine, Probes: float64(after.probes-before.probes) / perEngine,
		Loads: make(map[string]loadFigures),
	}
	answers := 0.0
	for _, l := range w.Loads {
		f.Loads[l.Name] = w.loadFigures(l.Name, before.at, after.at)
		answers += f.Loads[l.Name].Answers
	}
	growth, waitedBefore, waitsAfter := make(metrics), 0.0, 0.0
	for g, now := range after.nodes {
		for name, value := range now {
			growth[name] += value - before.nodes[g][name]
		}
		waitedBefore += before.nodes[g].of("kvca_queue_waiting")
		waitsAfter += now.of("kvca_queue_waiting")
		f.Series = max(f.Series, now[allSeries])
		const busy = "kvca_queue_scheduler_seconds_total"
		f.Busy = max(f.Busy, (now.of(busy)-before.nodes[g].of(busy))/seconds)
	}
	f.Waiters = min(waitedBefore, waitsAfter)
	f.Entries = growth.of("kvca_queue_entries_total") / max(answers, 1)
	f.EnginesRead = growth.of(`kvca_queue_scheduler_steps_total{step="engine_read"}`) / max(answers, 1)
	f.WaitersVisited = growth.of(`kvca_queue_scheduler_steps_total{step="waiter_visited"}`) / max(answers, 1)
	if w.Nodes > 1 {
		ownerless := growth.of("kvca_cluster_degraded_total")
		f.Ownerless = ownerless / max(ownerless+growth.of("kvca_cluster_reservations_total"), 1)
		f.Traffic = growth.of("kvca_link_sent_bytes_total") / max(answers, 1)
		f.LostLinks = growth["kvca_link_closes_total"] // it has no series until a link closes
	}
	return f
}

func (w *world) loadFigures(name string, from, to time.Duration) (f loadFigures) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var firsts []time.Duration
	for _, x := range w.exchanges {
		if x.load != name {
			continue
		}
		if x.first > from || x.first == 0 && x.ended == 0 {
			firsts = append(firsts, cmp.Or(x.first, to)-x.sent)
		}
		f.Spent += max(cmp.Or(x.ended, to)-max(x.sent, from), 0).Seconds()
		switch {
		case x.ended <= from:
		case x.hasFailed:
			f.Failed++
		default:
			f.Answers++
			f.Tokens += float64(x.tokens)
			f.Answer += (x.ended - x.sent).Seconds()
			f.Token += (x.ended - x.first).Seconds()
		}
	}
	f.Answer /= max(f.Answers, 1)
	f.Spent /= max(f.Answers, 1)
	f.Token /= max(f.Tokens, 1)
	slices.Sort(firsts)
	if len(firsts) > 0 {
		f.FirstP90 = firsts[len(firsts)*9/10].Seconds()
	}
	return f
}

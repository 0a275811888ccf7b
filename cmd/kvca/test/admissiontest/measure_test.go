package admissiontest

import (
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
)

const (
	// graceSeconds is how long the batch continues after the last chat was sent. It is longer than
	// a chat may wait.
	graceSeconds = 4
	// neverSeconds is the time that is recorded for a chat that got no token.
	neverSeconds = 999
	// sampleTime does not divide any of the nodes' intervals, which avoids aliasing.
	sampleTime = 370 * time.Millisecond
)

// figures has the measurements of one run, taken by clients and engines.
type figures struct {
	// Work is the batches' useful work in the window. 1 is the work of a saturated fleet according
	// to estimateFull.
	Work float64
	// Held is the mean fraction of each of the fleet's resources that each batch used in the
	// window.
	Held [][resources]float64
	// Chats counts the turns that were sent from draw.chatsFrom on, except those whose silence
	// delays the first token. The next fields describe those turns. Times are in seconds.
	Chats, CachedTokens                    int
	FirstMedian, FirstP90, SecondsPerToken float64
	// ChatMedian and ChatP90 are latencies from the request to the last token, or to the end of the
	// run for an unfinished chat.
	ChatMedian, ChatP90 float64
	// Slices has SecondsPerToken for each measured time slice of a draw whose chats come and go. It
	// is 0 for a slice without chats.
	Slices []float64
	// Answers counts the window's responses, and MeanAnswer is their mean latency in seconds, up to
	// the last token. Only light draws set them.
	Answers    int
	MeanAnswer float64
	// These counters cover the whole run. The first two count sequences on the engines, and the
	// others count client requests.
	Overflowed, Preempted, Failed, Refused int
	Failure                                string // the last one
}

// play sends the traffic of the world's mode, and measures it.
func (w *world) play() (f figures) {
	if w.isLight() {
		return w.playLight()
	}
	end := w.end
	if w.scenario == withChats {
		end += graceSeconds
		go w.runChats()
	}
	if w.mode != chatsAlone {
		for i, b := range w.batches {
			w.runBatch(newDice(w.seed, uint64(2+i)), b)
		}
		w.measureWindow(&f)
	}
	w.sleepUntil(end)
	w.measureChats(&f)
	w.countFailures(&f)
	return f
}

func (w *world) measureWindow(f *figures) {
	w.sleepUntil(w.warm)
	samples := math.Floor((w.end - w.warm) / sampleTime.Seconds())
	rankSeconds := samples * sampleTime.Seconds() * w.fleet.allRanks()
	f.Held = make([][resources]float64, len(w.batches))
	w.addCounters(f, -1/rankSeconds)
	for range int(samples) {
		time.Sleep(sampleTime)
		w.addGauges(f, sampleTime.Seconds()/rankSeconds)
	}
	w.addCounters(f, 1/rankSeconds)
}

// addCounters adds the engines' counters, times factor, to f. It skips prefill engines, because
// their prompts are counted on the decode engines.
func (w *world) addCounters(f *figures, factor float64) {
	eachRankOf(w.servers[:w.fleet.engines], func(e *engine.Engine) {
		for i, b := range w.batches {
			a := e.Account(b.tenant)
			f.Work += factor * usefulSeconds(w.fleet, b.shape, a)
			f.Held[i][prefill] += factor * a.PrefillTime.Seconds()
		}
	})
}

func (w *world) addGauges(f *figures, factor float64) {
	w.eachRank(func(e *engine.Engine) {
		for i, b := range w.batches {
			a := e.Account(b.tenant)
			f.Held[i][memory] += factor * a.KVUsage
			f.Held[i][slots] += factor * float64(a.Running) / float64(w.fleet.Profile.MaxSeqs)
		}
	})
}

// usefulSeconds converts a tenant's tokens to seconds of work, at the same rates in all runs of a
// draw. A shared document does not count, however often it was computed. The prompt of a request
// with several choices counts once.
func usefulSeconds(f fleet, s shape, a engine.Account) float64 {
	full := estimateFull(f, s)
	prompts := float64(a.PromptTokens-a.Prompts*s.document) / float64(s.choices*(s.prompt+s.picture))
	return prompts*full.promptSeconds + float64(a.OutputTokens)*full.tokenSeconds
}

func (w *world) eachRank(visit func(*engine.Engine)) { eachRankOf(w.servers, visit) }

func eachRankOf(servers []*engine.Server, visit func(*engine.Engine)) {
	for _, s := range servers {
		s.Inspect(visit)
	}
}

func (w *world) measureChats(f *figures) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var firsts, paces, wholes []float64
	for _, x := range w.exchanges {
		switch {
		case x.tenant != chatTenant || x.sent < w.chatsFrom || x.beginsLate:
			continue
		case x.tokens == 0:
			firsts = append(firsts, neverSeconds)
		default:
			firsts = append(firsts, x.first-x.sent)
		}
		if x.ended {
			wholes = append(wholes, x.last-x.sent)
		} else {
			wholes = append(wholes, w.now()-x.sent)
		}
		f.CachedTokens += x.cached
		if x.tokens > 1 {
			paces = append(paces, x.secondsPerToken())
		}
	}
	f.Chats = len(firsts)
	f.FirstMedian = quantile(firsts, 0.5)
	f.FirstP90 = quantile(firsts, 0.9)
	f.SecondsPerToken = quantile(paces, 0.5)
	f.ChatMedian = quantile(wholes, 0.5)
	f.ChatP90 = quantile(wholes, 0.9)
	if w.isVisit() {
		w.measureSlices(f)
	}
}

func (w *world) countFailures(f *figures) {
	w.eachRank(func(e *engine.Engine) {
		f.Preempted += int(e.Stats().Preemptions)
		for _, name := range w.tenants() {
			f.Overflowed += e.Account(name).Overflowed
		}
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, x := range w.exchanges {
		if x.failure != nil {
			f.Failed++
			f.Failure = x.failure.Error()
			if strings.Contains(f.Failure, "queue_") { // the prefix of the queue's error codes
				f.Refused++
			}
		}
	}
}

// quantile sorts the values, and returns their nearest-rank quantile, or 0 if there are none. q
// must be above 0 and at most 1.
func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[int(math.Ceil(q*float64(len(values))))-1]
}

package admissiontest

import (
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
)

const (
	// graceSeconds is for how long the batch goes on after the last chat was sent. It is above what a chat may wait.
	graceSeconds = 4
	// neverSeconds is the wait of a chat that has got no token.
	neverSeconds = 999
	// sampleTime is no divisor of the nodes' intervals.
	sampleTime = 370 * time.Millisecond
)

// figures is what clients and engines have seen of one run.
type figures struct {
	// Work is the batches' useful work in the window, where 1 is that of a full fleet by estimateFull.
	Work float64
	// Held is each batch's mean part of the fleet's resources in the window, 0 to 1.
	Held [][resources]float64
	// Chats counts the turns that were sent from draw.chatsFrom on, unless their silence hides the first token.
	// The rest is of these, and times are in seconds.
	Chats, CachedTokens                    int
	FirstMedian, FirstP90, SecondsPerToken float64
	// ChatMedian and ChatP90 run from the request to the last token, or to the run's end for an unfinished chat.
	ChatMedian, ChatP90 float64
	// Slices has SecondsPerToken for each judged slice of a draw with visits, or 0 for one without chats.
	Slices []float64
	// MeanAnswer is the mean seconds of the window's Answers, from the request to the last token. Only light draws have them.
	Answers    int
	MeanAnswer float64
	// These count over the whole run: sequences at the engines, and the clients' requests.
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

// addCounters leaves out the prefill engines, since their prompts count where they are answered.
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

// usefulSeconds prices an account's tokens alike in all runs of a draw. A shared document is no work, however often it was computed,
// and the prompt of several choices counts once.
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
			if strings.Contains(f.Failure, "queue_") { // the codes of the queue's refusals
				f.Refused++
			}
		}
	}
}

// quantile sorts the values, and returns the one of the nearest rank, or 0 for none. q is above 0, and at most 1.
func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[int(math.Ceil(q*float64(len(values))))-1]
}

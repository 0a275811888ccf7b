package admissiontest

import (
	"fmt"
	"slices"
	"time"
)

const (
	// firstLight plus a seed gives that seed's draw at a third of the fleet's capacity. At that
	// load, only pacing could justify a wait, so the chats get a generous time_per_token. The queue
	// has its default timeout and size.
	firstLight = 8_000_000_000
	// lightLoad is the fraction of the fleet's throughput that all batches together request.
	lightLoad = 1.0 / 3
	// lightTailSeconds is how long the run waits after the window for the window's requests to end.
	// The traffic continues meanwhile.
	lightTailSeconds = 300
)

// lightDraw returns the light variant of a draw. Its window is twice as long, because it has fewer
// requests.
func lightDraw(seed uint64) draw {
	w := newDraw(seed - firstLight)
	w.seed = seed
	w.end += w.end - w.warm
	return w
}

func (w draw) isLight() bool { return firstLight <= w.seed && w.seed < firstFixedFleet }

// lightRate returns a batch's requests per second, based on the engines that it may use.
func (w draw) lightRate(b batch) float64 {
	full := estimateFull(w.fleet, b.shape)
	rate := w.fleet.allRanks() / full.requestSeconds
	if b.model == adapter {
		rate *= float64(w.fleet.withAdapter) / float64(w.fleet.engines)
	}
	if w.fleet.split == "always" {
		rate = min(rate, float64(w.fleet.prefillEngines)/full.promptSeconds)
	}
	return lightLoad * rate / float64(len(w.batches))
}

// playLight is play for a light draw.
func (w *world) playLight() (f figures) {
	if w.scenario == withChats {
		go w.runChats()
	}
	for i, b := range w.batches {
		go w.runArrivals(newDice(w.seed, uint64(2+i)), b)
	}
	w.sleepUntil(w.end)
	for !w.measureAnswers(&f) && w.now() < w.end+lightTailSeconds {
		time.Sleep(time.Second)
	}
	w.countFailures(&f)
	return f
}

// runArrivals sends a batch's requests at random times, which are the same in each run of the draw.
func (w *world) runArrivals(d dice, b batch) {
	rate := w.lightRate(b)
	w.sleepUntil(0)
	for {
		own := d.fork()
		go w.send(own, b.next(own))
		time.Sleep(seconds(d.ExpFloat64() / rate))
	}
}

// measureAnswers computes the mean latency of the window's requests, and reports whether all of
// them have ended. An unfinished request counts with its age so far, and a failed one is ignored.
func (w *world) measureAnswers(f *figures) (haveEnded bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	counted := slices.DeleteFunc(slices.Clone(w.exchanges), func(x *exchange) bool { return x.sent < w.warm || x.sent > w.end || x.failure != nil })
	f.Answers = len(counted)
	f.MeanAnswer = 0
	haveEnded = true
	for _, x := range counted {
		end := x.last
		if !x.ended {
			end = w.now()
			haveEnded = false
		}
		f.MeanAnswer += (end - x.sent) / float64(len(counted))
	}
	return haveEnded
}

// answerSpeed returns the mean latency without a queue, divided by the mean latency with auto.
func (r result) answerSpeed() float64 { return r.noQueue.MeanAnswer / r.auto.MeanAnswer }

func (r result) waitsNeedlessly() bool { return r.isLight() && 1/r.answerSpeed() > mostLightSlowdown }

func (r result) refuses() bool { return r.isLight() && r.auto.Refused > 0 }

func (r result) describeLight() string {
	return fmt.Sprintf("answer=%.3f (%.3f/%.3fs of %d) refused=%d failed=%d (no queue %d)",
		1/r.answerSpeed(), r.auto.MeanAnswer, r.noQueue.MeanAnswer, r.auto.Answers, r.auto.Refused, r.auto.Failed, r.noQueue.Failed)
}

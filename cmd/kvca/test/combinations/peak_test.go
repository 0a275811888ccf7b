package combinations

import (
	"fmt"
	"sync"
	"time"
)

const (
	// peakTokens makes a response take about peakAnswer.
	peakTokens = 6
	peakAnswer = (peakTokens + 1) * calmStep
	peakSlots  = 4
	// sdkTries is how often the SDKs of OpenAI and Anthropic send a call.
	sdkTries = 3
)

// peakPlan describes an application whose clients time out and retry. During a peak, it sends twice
// the fleet's capacity.
type peakPlan struct {
	tenant       *tenantSpec
	timeout      time.Duration
	namesTimeout bool
	// batch is a tenant whose clients have long timeouts, or nil.
	batch *tenantSpec

	// These fields count the calls that began at least two timeouts after the peak. world.mu guards
	// them.
	calls, unanswered int
}

func drawPeak(s *scenario, d dice) {
	s.setFleet(d.between(1, 2), calmProfile)
	s.settings["max-active"] = peakSlots / len(s.engines)
	s.settings["queue-wait"] = "8m"
	s.surge = &peakPlan{timeout: oneOf(d, 5*time.Second, 8*time.Second)}
	s.start(d, (*world).runPeak)
}

var peakFeatures = []feature{
	{"named-timeouts", 1.5, func(s *scenario, _ dice) { s.surge.namesTimeout = true }},
	{"patient-batch", 2, func(s *scenario, d dice) {
		s.surge.tenant = s.addTenant("application")
		s.surge.batch = s.addTenant("batch")
		s.surge.batch.Class = 9
		s.start(d, (*world).runPatientBatch)
	}},
}

// runPeak sends calls at 200 % of the fleet's capacity for three timeouts, and then at 75 %.
func (w *world) runPeak(d dice) {
	p := w.surge
	peakEnds := w.now() + 3*p.timeout
	recovered := peakEnds + 2*p.timeout
	var clients sync.WaitGroup
	defer clients.Wait()
	for w.now() < recovered+4*p.timeout {
		own, isJudged := d.fork(), w.now() >= recovered
		clients.Go(func() {
			if answered := w.callLikeSDK(own); isJudged {
				w.locked(func() { p.countCall(answered) })
			}
		})
		gap := peakAnswer / peakSlots * 4 / 3
		if w.now() < peakEnds {
			gap = peakAnswer / peakSlots / 2
		}
		time.Sleep(d.duration(gap/2, gap*3/2))
	}
}

func (p *peakPlan) countCall(answered bool) {
	p.calls++
	if !answered {
		p.unanswered++
	}
}

// callLikeSDK cancels a request at the timeout, and retries with exponential backoff.
func (w *world) callLikeSDK(d dice) (answered bool) {
	for try := range sdkTries {
		r := w.newPeakRequest(d, w.surge.tenant)
		r.leaveAfter = w.surge.timeout
		if w.surge.namesTimeout {
			r.header.Set(timeoutHeader, fmt.Sprint(r.leaveAfter.Seconds()))
		}
		w.send(d, r)
		if r.succeeded {
			return true
		}
		time.Sleep(d.duration(375*time.Millisecond, 500*time.Millisecond) << try)
	}
	return false
}

func (w *world) newPeakRequest(d dice, tenant *tenantSpec) *request {
	r := w.newRequest(d)
	r.tenant = tenant
	r.setPrompt(d, chatAPI, []string{d.words(100)}, map[string]any{"max_tokens": peakTokens})
	return r
}

// runPatientBatch sends requests with the SDKs' default timeout during the peak.
func (w *world) runPatientBatch(d dice) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for range 8 {
		time.Sleep(2 * time.Second)
		own := d.fork()
		r := w.newPeakRequest(own, w.surge.batch)
		r.header.Set(timeoutHeader, "600")
		clients.Go(func() { w.send(own, r) })
	}
}

func (w *world) checkPeak() {
	p := w.surge
	w.expectAtMost(promiseRecovery, float64(p.unanswered)/float64(p.calls), 0.1, "the share of %d calls without an answer, from two timeouts after the peak", p.calls)
	var before *visit
	for _, r := range w.requests {
		v := w.answering(r)
		if p.batch == nil || r.tenant != p.batch || r.fresh || v == nil {
			continue
		}
		if before != nil {
			w.expect(promisePatientOrder, v.from+onItsWay >= before.from, "the request before it ran at %v: %v", before, r)
		}
		before = v
	}
}

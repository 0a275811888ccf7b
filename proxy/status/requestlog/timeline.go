package requestlog

import (
	"net/http"
	"time"

	"kvca/proxy/status/observe"
)

// stage is a part of a request's time.
type stage uint8

// The stages, in the order in which a request meets them.
const (
	// gateway is for receiving the body, checking the key and routing.
	gateway stage = iota
	// held is the wait for session admission.
	held
	// queue is the wait for capacity on an engine.
	queue
	// retry is for the attempts that have failed, and the pauses after them.
	retry
	// load replaces prefill or engine where the backend had to load the model. No response shows
	// where loading ends.
	load
	// backlog is the wait in the engine's own queue. It is an estimate: the time beyond the usual,
	// if the engine had a backlog.
	backlog
	// prefill runs to a stream's first output.
	prefill
	// decode is the rest of the response.
	decode
	// engine is prefill and decode together, of a response that is not streamed.
	engine
	stages

	// noStage is the main delay of a request that had none.
	noStage = stages
)

var stageNames = [...]string{"gateway", "held", "queue", "retry", "load", "backlog", "prefill", "decode", "engine", noStage: "none"}

const (
	// minDelay is the least delay that counts as a delay. Shorter ones are overheads, or errors of
	// an estimate.
	minDelay = 100 * time.Millisecond
	// A delay below longDelay counts only if it is minDelayPercent of the request's time. Otherwise
	// each long response would blame its prefill.
	longDelay       = time.Second
	minDelayPercent = 10
	// minLoad is the least time that loading a model takes. A faster engine had the model, and the
	// node did not know that yet.
	minLoad = 200 * time.Millisecond
	// usualPercent is how much of the model's mean time still counts as usual, since times vary
	// with contexts and batches.
	usualPercent = 150
	// writingDiscount divides the time of a response when it counts as a delay, while the model's
	// pace is unknown.
	writingDiscount = 10
)

// timeline has the time that a request has spent in each stage.
type timeline [stages]time.Duration

// Span is one stage of a request. Its JSON form is part of /requests.
type Span struct {
	// Stage is gateway, held, queue, retry, load, backlog, prefill, decode or engine.
	Stage string  `json:"stage"`
	MS    float64 `json:"ms"`
}

// timelineOf divides a request's duration. A WebSocket's timeline ends when it is open.
func timelineOf(r *observe.Record) (t timeline) {
	end := r.Duration
	if r.Status == http.StatusSwitchingProtocols {
		end = r.FirstByte
	}
	t[held] = min(r.Held, r.Queued)
	t[queue] = r.Queued - t[held]
	t[gateway] = r.Gateway
	beforeLast := end
	if r.Sent > 0 {
		beforeLast = r.Sent
		t.addLastAttempt(r, max(end-r.Sent, 0))
	}
	rest := max(beforeLast-t[gateway]-r.Queued, 0)
	switch {
	case r.Retried != nil:
		t[retry] = rest
	case r.Attempts > 0 && r.Sent == 0: // a command to all engines
		t[engine] = rest
	default:
		t[gateway] += rest
	}
	return t
}

// addLastAttempt divides the time at the backend that ended the request.
func (t *timeline) addLastAttempt(r *observe.Record, took time.Duration) {
	first, untilOutput := prefill, took
	switch {
	case r.Streamed && r.FirstByte > 0:
		untilOutput = min(max(r.FirstByte-r.Sent, 0), took)
	case r.Prefill > 0:
		untilOutput = min(r.Prefill, took)
	// The request waits for its first token, or has ended before that.
	case r.AsksForStream && r.FirstByte == 0:
	case !r.Streamed:
		first = engine
	}
	if r.LoadsModel && untilOutput >= minLoad {
		first = load
	}
	if first != load {
		t[backlog] = waitInEngine(r, untilOutput)
	}
	t[first] = untilOutput - t[backlog]
	t[decode] = took - untilOutput
}

// waitInEngine returns the part of the time until the first output that the request has spent in
// the engine's backlog. It is 0 if the usual times are unknown, and for a disaggregated request,
// whose first output has waited in two engines.
func waitInEngine(r *observe.Record, untilOutput time.Duration) time.Duration {
	if r.Backlog == 0 || r.Usual.Prefill == 0 || !r.Streamed && lacksPace(r) || r.Prefill > 0 {
		return 0
	}
	work := r.Usual.Prefill + r.Usual.Hidden
	if !r.Streamed {
		work += r.Usual.Writing
	}
	if wait := untilOutput - upperUsual(work); wait >= minDelay {
		return wait
	}
	return 0
}

// lacksPace reports whether a request has a response whose usual time is unknown.
func lacksPace(r *observe.Record) bool { return r.OutputTokens > 0 && r.Usual.Writing == 0 }

func upperUsual(mean time.Duration) time.Duration { return mean / 100 * usualPercent }

func (t *timeline) total() (sum time.Duration) {
	for _, d := range t {
		sum += d
	}
	return sum
}

// delays returns the request's timeline without the time for generating its response at the usual
// pace. Say a stream waits 4 s in the queue, and is then generated for 6 s, which is usual for its
// 300 tokens. Its longest stage is decode, but its main delay is the queue.
func (t *timeline) delays(r *observe.Record) timeline {
	d := *t
	d[prefill] = max(t[prefill]-upperUsual(r.Usual.Hidden), 0)
	for _, s := range [...]stage{decode, engine} {
		d[s] = max(t[s]-upperUsual(r.Usual.Writing), 0)
		if lacksPace(r) {
			d[s] /= writingDiscount
		}
	}
	return d
}

// mainDelay is the stage with the longest of these delays, or noStage if that is too short to
// count.
func (t *timeline) mainDelay(delays *timeline) stage {
	longest := gateway
	for s := range stages {
		if delays[s] > delays[longest] {
			longest = s
		}
	}
	if delays[longest] < max(minDelay, min(t.total()/100*minDelayPercent, longDelay)) {
		return noStage
	}
	return longest
}

// spans lists the stages that took time, in their order.
func (t *timeline) spans() []Span {
	list := []Span{}
	for s, d := range t {
		if d >= time.Microsecond {
			list = append(list, Span{stageNames[s], milliseconds(d)})
		}
	}
	return list
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

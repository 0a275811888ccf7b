package feed

import (
	"time"

	"kvca/proxy/engine/kvevent"
)

// The worker implements the machine's effects.

func (w *worker) apply(payload []byte) (outcome, error) { return w.applier.apply(payload) }

func (w *worker) reset(why Reason) {
	if why == ResetRestart || why == ResetDown || why == ResetWrapped {
		w.applier.groups.Forget() // it may serve another model now
	}
	w.applier.checkpoints = kvevent.Checkpoints{} // the next batch shows the layout again
	w.applier.reset()
	w.config.Logger.Debug("event source reset", "endpoint", w.config.Endpoint, "rank", w.config.Rank, "reason", string(why))
}

func (w *worker) setLive(live bool) { w.config.Sink.SetLive(live) }

func (w *worker) startReplay(id, from uint64) { w.fetcher.start(id, from) }

func (w *worker) cancelReplay() { w.fetcher.abort() }

// loggedStatus is the status that was logged last.
type loggedStatus struct {
	problem bool
	at      time.Time
}

// problemLogInterval is the minimum time between two log lines about problems. Their texts contain numbers,
// so they change often.
const problemLogInterval = 10 * time.Second

// publishStatus makes the current state visible to Status.
func (w *worker) publishStatus(dropped uint64) {
	m := w.machine
	before := w.status.Load()
	s := &Status{State: m.state(), Problem: m.problem(), Silent: m.silence.silent, Seq: max(m.nextNeeded(), 1) - 1, Last: w.last, Counts: m.counts}
	s.Dropped += dropped
	w.status.Store(s)
	if s.Problem == before.Problem || (s.Problem != "") == w.logged.problem && time.Since(w.logged.at) < problemLogInterval {
		return
	}
	w.logged = loggedStatus{s.Problem != "", time.Now()}
	log := w.config.Logger.With("endpoint", w.config.Endpoint, "rank", w.config.Rank)
	if s.Problem == "" {
		log.Info("event source recovered")
		return
	}
	log.Warn("event source has a problem", "problem", s.Problem)
}

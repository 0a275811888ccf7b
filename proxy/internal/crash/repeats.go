package crash

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"golang.org/x/time/rate"
)

// A node sends its peers reportBurst reports at once, and then reportsPerSecond. Further ones hold only at this node.
const (
	reportBurst      = 512
	reportsPerSecond = 50
)

// Key is what all repeats of a request have in common, at all nodes.
type Key struct {
	BodyBytes uint64 `json:"body_bytes"`
	Hash      uint64 `json:"hash"`
}

// MayKnow reports whether Recall may know a request with a body of that size. It takes no lock, and spares nearly all
// requests the hashing of their body.
func (d *Detector) MayKnow(bodyBytes uint64, now time.Time) bool {
	return now.Unix() < d.knownUntil[bodyBytes%maxCalls].Load()
}

// Recall returns the trail of a request's earlier tries, and for how much longer the request is refused, or 0. It may
// take a few seconds.
func (d *Detector) Recall(ctx context.Context, key Key) (t Trail, refusedFor time.Duration) {
	d.mu.Lock()
	all := slices.Clone(d.refresh(key))
	failedBy := d.recallFailed(key)
	d.mu.Unlock()
	all.checkEngines(ctx)
	return Trail{key: key, victims: all, failedBy: failedBy}, all.refusedFor()
}

// HasCrashedEngines reports whether a try that has just failed is the last one before the request is refused. It may take a few seconds.
func (d *Detector) HasCrashedEngines(ctx context.Context, t *Trail) bool {
	if !t.hasFailed {
		return false
	}
	d.markCrashes(t.victims)
	t.victims.checkEngines(ctx)
	return t.victims.refusedFor() > 0
}

// refresh brings a request's victims up to date, and returns them. d.mu is held.
func (d *Detector) refresh(key Key) victims {
	all, _ := d.calls.Peek(key)
	all = slices.DeleteFunc(all, victim.hasExpired)
	if len(all) == 0 {
		d.calls.Remove(key)
		return nil
	}
	d.markCrashes(all)
	d.calls.Add(key, all)
	return all
}

// Finish ends a try of a request, and tells the peers what it has shown. A whole answer clears the request. Finish waits
// half a second at most, also if ctx has ended: a client that has left may send the request again.
func (d *Detector) Finish(ctx context.Context, t *Trail, isWhole bool) {
	switch {
	case len(t.victims) == 0 && len(t.failedBy) == 0:
	case isWhole:
		if d.forget(t.key) {
			d.sendReport(ctx, &Trail{key: t.key}, d.limiterFor(t))
		}
	case t.hasFailed, t.hasNewFailure:
		d.remember(t.key, slices.Clone(t.victims))
		d.rememberFailed(t.key, t.failedBy)
		d.sendReport(ctx, t, d.limiterFor(t))
	}
}

func (d *Detector) limiterFor(t *Trail) *rate.Limiter {
	if len(t.victims) == 0 {
		return d.minorReports
	}
	return d.reports
}

func (d *Detector) forget(key Key) (wasKnown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	hadFailed := d.failed.Remove(key)
	return d.calls.Remove(key) || hadFailed
}

// markKnown has MayKnow report a request for at least so long. d.mu is held.
func (d *Detector) markKnown(key Key, memory time.Duration) {
	until := &d.knownUntil[key.BodyBytes%maxCalls]
	until.Store(max(until.Load(), time.Now().Add(memory).Unix()))
}

// remember keeps a request's victims, unless a copy that ran at the same time has had more.
func (d *Detector) remember(key Key, all victims) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(all) > 0 && len(all) >= len(d.refresh(key)) {
		d.calls.Add(key, all)
		d.markKnown(key, crashMemory)
	}
}

// report is part of the peer protocol, as JSON. Without victims and failed backends it clears the request.
type report struct {
	Key
	Victims []reportedVictim `json:"victims"`
	// Failed has Trail.FailedBackends. Releases up to 0.9.0 ignore it.
	Failed []string `json:"failed,omitempty"`
}

type reportedVictim struct {
	Backend string        `json:"backend"`
	Age     time.Duration `json:"age_ns"`
	Crashed bool          `json:"crashed"`
}

func (d *Detector) sendReport(ctx context.Context, t *Trail, limit *rate.Limiter) {
	if d.tellPeers == nil || !limit.Allow() {
		return
	}
	r := report{Key: t.key, Failed: t.failedBy}
	for _, v := range t.victims {
		r.Victims = append(r.Victims, reportedVictim{Backend: v.id, Age: time.Since(v.failedAt), Crashed: d.wentDown(v)})
	}
	text, _ := json.Marshal(r) // numbers and strings: can't fail
	d.tellPeers(context.WithoutCancel(ctx), text)
}

// HandleReport takes a peer's report, and ignores a malformed one. It does not wait.
func (d *Detector) HandleReport(text []byte) {
	var r report
	if json.Unmarshal(text, &r) != nil || len(r.Victims) > maxKeptVictims || len(r.Failed) > maxFailedBackends {
		return
	}
	if len(r.Victims) == 0 && len(r.Failed) == 0 {
		d.forget(r.Key)
		return
	}
	all := make(victims, len(r.Victims))
	for i, v := range r.Victims {
		all[i] = newVictim(v.Backend, d.pool.Get(v.Backend), time.Now().Add(-max(v.Age, 0)))
		all[i].crashed = v.Crashed
	}
	d.remember(r.Key, all)
	d.rememberFailed(r.Key, withBackends(all.backendIDs(), r.Failed...))
}

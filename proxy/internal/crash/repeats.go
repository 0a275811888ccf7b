package crash

import (
	"context"
	"encoding/json"
	"slices"
	"time"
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
	d.mu.Unlock()
	all.checkEngines(ctx)
	return Trail{key: key, victims: all}, all.refusedFor()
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
	case len(t.victims) == 0:
	case isWhole:
		if d.forget(t.key) {
			d.sendReport(ctx, t.key, nil)
		}
	case t.hasFailed:
		d.remember(t.key, slices.Clone(t.victims))
		d.sendReport(ctx, t.key, t.victims)
	}
}

func (d *Detector) forget(key Key) (wasKnown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.calls.Remove(key)
}

// remember keeps a request's victims, unless a copy that ran at the same time has had more.
func (d *Detector) remember(key Key, all victims) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(all) >= len(d.refresh(key)) {
		d.calls.Add(key, all)
		d.knownUntil[key.BodyBytes%maxCalls].Store(time.Now().Add(crashMemory).Unix())
	}
}

// report is part of the peer protocol, as JSON. Without victims it clears the request.
type report struct {
	Key
	Victims []reportedVictim `json:"victims"`
}

type reportedVictim struct {
	Backend string        `json:"backend"`
	Age     time.Duration `json:"age_ns"`
	Crashed bool          `json:"crashed"`
}

func (d *Detector) sendReport(ctx context.Context, key Key, all victims) {
	if d.tellPeers == nil || !d.reports.Allow() {
		return
	}
	r := report{Key: key}
	for _, v := range all {
		r.Victims = append(r.Victims, reportedVictim{Backend: v.id, Age: time.Since(v.failedAt), Crashed: d.wentDown(v)})
	}
	text, _ := json.Marshal(r) // numbers and strings: can't fail
	d.tellPeers(context.WithoutCancel(ctx), text)
}

// HandleReport takes a peer's report, and ignores a malformed one. It does not wait.
func (d *Detector) HandleReport(text []byte) {
	var r report
	if json.Unmarshal(text, &r) != nil || len(r.Victims) > maxKeptVictims {
		return
	}
	if len(r.Victims) == 0 {
		d.forget(r.Key)
		return
	}
	all := make(victims, len(r.Victims))
	for i, v := range r.Victims {
		all[i] = newVictim(v.Backend, d.pool.Get(v.Backend), time.Now().Add(-max(v.Age, 0)))
		all[i].crashed = v.Crashed
	}
	d.remember(r.Key, all)
}

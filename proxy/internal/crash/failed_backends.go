package crash

import (
	"slices"
	"time"
)

const (
	// failureMemory is for how long the repeats of a request avoid the backends that have failed it.
	failureMemory = 10 * time.Minute
	// maxFailedBackends bounds those backends. The oldest goes first.
	maxFailedBackends = 16
)

// failedBackends are those that have failed a request in any way, whether or not it may have crashed them.
type failedBackends struct {
	ids []string // the oldest first
	at  time.Time
}

// AddFailedBackend notes a backend that the request's repeats should avoid. key is that of the request.
func (t *Trail) AddFailedBackend(key Key, id string) {
	t.key = key
	t.failedBy = withBackends(t.failedBy, id)
	t.hasNewFailure = true
}

// FailedBackends returns the IDs of the backends that have failed the request, in this try or in earlier ones at any node.
// The caller must not change them.
func (t *Trail) FailedBackends() []string { return t.failedBy }

// withBackends returns a new list that ends with more.
func withBackends(ids []string, more ...string) []string {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(more, id) })
	ids = append(ids, more...)
	return ids[max(len(ids)-maxFailedBackends, 0):]
}

// recallFailed returns the backends that have failed a request. d.mu is held.
func (d *Detector) recallFailed(key Key) []string {
	if known, _ := d.failed.Peek(key); time.Since(known.at) < failureMemory {
		return known.ids
	}
	return nil
}

func (d *Detector) rememberFailed(key Key, ids []string) {
	if len(ids) == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failed.Add(key, failedBackends{withBackends(d.recallFailed(key), ids...), time.Now()})
	d.markKnown(key, failureMemory)
}

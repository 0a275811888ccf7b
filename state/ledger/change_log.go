package ledger

import "kvca/state"

// changeLogSize is how many changes the log keeps: those of about half a second, at 1,000 requests a second.
const changeLogSize = 4096

// changeLog has the backends whose load or memory has changed last, in a ring.
type changeLog struct {
	ring  [changeLogSize]state.BackendNumber
	count uint64 // of all changes
}

func (c *changeLog) add(s state.BackendNumber) {
	c.ring[c.count%changeLogSize] = s
	c.count++
}

// AppendChanged appends the backends whose Occupancy may have changed since an earlier call, some perhaps twice. since is 0, or the
// value of next from that call. If too many have changed, it appends none and isComplete is false.
func (l *Ledger) AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &l.changeLog
	if c.count-since > changeLogSize {
		return to, c.count, false
	}
	for i := since; i < c.count; i++ {
		if s := c.ring[i%changeLogSize]; i == since || s != to[len(to)-1] {
			to = append(to, s)
		}
	}
	return to, c.count, true
}

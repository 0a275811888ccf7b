package feed

import "time"

// handleLive takes a batch of the live stream.
func (m *machine) handleLive(now time.Duration, b batch) {
	if m.mode == connecting {
		return // of a connection that is given up
	}
	m.silence.noteEvent(now)
	if m.hasLastLive && b.seq <= m.lastLive.seq {
		m.handleRewind(now, b)
		return
	}
	m.hasLastLive, m.lastLive = true, batch{seq: b.seq, sum: b.sum}
	resumed := m.resumed
	m.resumed = false
	switch {
	case m.mode == replaying:
		if !m.begun || b.seq >= m.next {
			m.bufferLive(b)
		}
	case !m.begun:
		m.startAt(b)
	case b.seq == m.next:
		m.applyBatch(b)
	case resumed:
		m.reset(ResetRestart)
		m.startAt(b)
	case b.seq < m.next:
		m.counts.Overlap++ // the replay was ahead of the live stream
	default:
		m.handleGap(now, b)
	}
}

// handleRewind is called when the live stream repeats itself: a batch sent twice, or,
// since a new process would have a new connection, a broker between us and an
// engine that restarted. During a replay that is left to the replay.
func (m *machine) handleRewind(now time.Duration, b batch) {
	if m.mode == replaying || (b.seq == m.lastLive.seq && b.sum == m.lastLive.sum) {
		m.counts.Overlap++
		return
	}
	m.lastLive = batch{seq: b.seq, sum: b.sum}
	if !m.mayReplay(now) {
		// It may also be an old batch that came late: what it stored can be gone
		// since, so it is not taken.
		m.reset(ResetRestart)
		m.begun, m.needsReplay = true, m.canReplay()
		m.markApplied(b)
		m.incomplete = m.problemRewind(b.seq)
		return
	}
	m.coolDown(now) // a stream that does so all the time must not have us replay all the time
	m.startOver(now, ResetRestart)
	m.bufferLive(b)
}

// handleGap is called with the batch after one that is missing.
func (m *machine) handleGap(now time.Duration, b batch) {
	m.counts.Gaps++
	if !m.mayReplay(now) {
		m.needsReplay = m.canReplay()
		m.resetAtGap(b)
		return
	}
	m.bufferLive(b)
	m.replay = replay{}
	m.requestReplay(now, m.next, fill)
}

// handleDropped is called when this gateway dropped live batches because the inbox was full.
func (m *machine) handleDropped(now time.Duration) {
	switch {
	case m.mode == replaying:
		m.pending.lossy = true
	case m.mode == live && m.begun && !m.mayReplay(now):
		m.needsReplay = m.canReplay() // without one the next number tells
	case m.mode == live && m.begun:
		m.counts.Gaps++
		m.replay = replay{hiddenGap: true}
		m.requestReplay(now, m.next, fill)
	}
}

// resetAtGap gives up what is known, since b follows batches that can't be replayed: a block stored
// before may have been removed in one of them.
func (m *machine) resetAtGap(b batch) {
	m.reset(ResetGap)
	m.incomplete = m.problemGap(m.next, b.seq)
	m.applyBatch(b)
}

// startAt begins with b, knowing nothing from before.
func (m *machine) startAt(b batch) {
	m.begun = true
	m.incomplete = m.problemLateStart(b.seq)
	m.applyBatch(b)
}

// applyBatch applies b. An unreadable batch resets the source, since a replay would bring the same
// bytes.
func (m *machine) applyBatch(b batch) {
	m.markApplied(b)
	m.counts.Batches++
	switch o, why := m.effects.apply(b.payload); o {
	case cleared:
		m.incomplete, m.needsReplay = "", false
	case regrouped:
		m.needsReplay = m.canReplay()
	case damaged:
		m.counts.Damaged++
		m.reset(ResetDamaged)
		m.incomplete = m.problemDamaged(b.seq, why)
	}
}

func (m *machine) markApplied(b batch) {
	m.next, m.sum, m.hasSum = b.seq+1, b.sum, true
}

// bufferLive keeps a live batch until the replay is through.
func (m *machine) bufferLive(b batch) {
	if !m.pending.add(b, m.nextNeeded()) {
		m.counts.Dropped++
	}
}

// nextNeeded is the first number that is not applied yet.
func (m *machine) nextNeeded() uint64 {
	if m.begun {
		return m.next
	}
	return 0
}

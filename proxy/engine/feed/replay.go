package feed

import (
	"errors"
	"fmt"
	"time"
)

var errStalled = errors.New("no answer in time")

// outOfOrderError is an answer in which no batch had the number that came next.
func outOfOrderError(want uint64) error {
	return fmt.Errorf("the replay lacks batch %d", want)
}

// recovery is the time spent replaying, over all the replays that it takes.
type recovery struct {
	since   time.Duration
	took    time.Duration // until the last tick
	batches uint64        // that came
}

// purpose is what a replay is for.
type purpose uint8

const (
	// fill brings batches that are missing, from next on.
	fill purpose = iota
	// verify begins with the batch before next: the same payload means the same
	// process, and the rest continues what is known.
	verify
	// fresh brings all there is. The first batch may have any number, since the
	// engine's ring wraps.
	fresh
)

// replay is the running replay, or the one that is planned for retryAt.
type replay struct {
	active       bool
	id           uint64
	purpose      purpose
	answered     bool   // a batch came
	useful       bool   // a batch of it was taken
	ordered      bool   // and it had the number that came next
	batches      int    // that came
	hiddenGap    bool   // something is missing that no waiting batch shows
	before       uint64 // batches below were published when it was asked
	progress     time.Duration
	retryAt      time.Duration
	tries        int // failed in a row
	useless      int // in a row brought nothing in order
	requests     int // in this recovery
	err          error
	failedInARow int // attempts before it was given up
}

// requestReplay requests all batches from a sequence number on. It keeps the retry counters.
func (m *machine) requestReplay(now time.Duration, from uint64, p purpose) {
	m.counts.Replays++
	r := &m.replay
	*r = replay{
		active: true, id: m.counts.Replays, purpose: p, progress: now,
		hiddenGap: r.hiddenGap, before: m.pending.end(), tries: r.tries, useless: r.useless, requests: r.requests + 1, err: r.err, failedInARow: r.failedInARow,
	}
	if m.mode != replaying {
		m.mode, m.recovery = replaying, recovery{since: now}
	}
	m.effects.startReplay(r.id, from)
}

// continueReplay requests the batches that a replay did not deliver. A replay without any batch in
// order may have hit holes in the ring. If that repeats, the socket serves another stream, so the
// machine backs off and finally gives up.
func (m *machine) continueReplay(now time.Duration) {
	r := &m.replay
	if r.ordered {
		m.requestMissing(now)
		return
	}
	r.useless++
	r.err = outOfOrderError(m.next)
	switch pauses := r.useless - maxTries; {
	case pauses < 0:
		m.requestMissing(now)
	case pauses < maxTries:
		m.effects.cancelReplay()
		r.active = false
		r.retryAt = now + retryStep<<pauses
	default:
		m.giveUp(now)
	}
}

// requestMissing asks for what is still missing.
func (m *machine) requestMissing(now time.Duration) {
	r := &m.replay
	switch {
	case r.requests >= maxReplayRequests:
		m.giveUp(now)
	case r.purpose == verify && !r.answered:
		m.requestReplay(now, m.next-1, verify)
	case r.purpose == fresh && !r.answered:
		m.requestReplay(now, 0, fresh)
	default:
		m.requestReplay(now, m.next, fill)
	}
}

// startOver resets the source and requests a full replay, since the publisher may be another
// process.
func (m *machine) startOver(now time.Duration, why Reason) {
	m.setLive(false)
	m.reset(why)
	m.begun, m.hasSum, m.incomplete = false, false, ""
	m.replay = replay{}
	m.requestReplay(now, 0, fresh)
}

// handleReplayed takes one batch of a replay.
func (m *machine) handleReplayed(now time.Duration, id uint64, b batch) {
	r := &m.replay
	if !r.active || r.id != id {
		return
	}
	first := !r.answered
	r.answered = true
	r.batches++
	m.recovery.batches++
	if first || b.seq >= m.next {
		r.progress = now
	}
	if first && r.purpose == verify {
		m.verifyLastBatch(now, b)
		return
	}
	if first && r.purpose == fresh {
		m.beginFullReplay(b)
	}
	switch {
	case b.seq < m.next:
	case b.seq == m.next:
		m.applyBatch(b)
		r.useful, r.ordered, r.tries, r.useless = true, true, 0, 0
	case first && r.purpose == fill:
		m.skipHole(now, b) // the engine does not have it
		r.useful, r.tries = true, 0
	default:
		m.continueReplay(now) // pieces were lost on the way
	}
}

// verifyLastBatch compares the batch that was applied last with what the engine sent
// under its number.
func (m *machine) verifyLastBatch(now time.Duration, b batch) {
	switch {
	case b.seq == m.next-1 && b.sum == m.sum:
		m.replay.purpose = fill
	case b.seq > m.next-1:
		m.startOver(now, ResetWrapped)
	default:
		m.startOver(now, ResetRestart)
	}
}

// beginFullReplay handles the first batch of a full replay. The old blocks are kept until then.
func (m *machine) beginFullReplay(b batch) {
	if m.begun {
		m.reset(ResetResync)
	}
	m.begun, m.next, m.needsReplay = true, b.seq, false
	m.incomplete = m.problemLateStart(b.seq)
}

// skipHole handles the batch after a range that the engine no longer has. The replay did not help,
// so a cool-down starts.
func (m *machine) skipHole(now time.Duration, b batch) {
	m.coolDown(now)
	m.resetAtGap(b)
}

// handleReplayEnd handles the end marker. Batches before it may have been dropped, so only
// consecutive numbers count, and a long replay is followed by another request.
func (m *machine) handleReplayEnd(now time.Duration, id uint64) {
	r := &m.replay
	if !r.active || r.id != id {
		return
	}
	r.active = false
	switch {
	case r.purpose == verify && !r.answered:
		m.startOver(now, ResetRestart) // it has published less than we applied
		return
	case r.purpose == fresh && !r.answered:
		m.needsReplay = false // there is nothing that would help
		if !m.begun {
			// The engine had published nothing at the time of the request. The buffered live
			// batches may start later than 0.
			m.begun, m.next, m.hasSum, m.incomplete = true, 0, false, ""
		}
	case r.batches >= m.longReplay:
		m.continueReplay(now)
		return
	}
	m.drainPending(now)
}

// drainPending takes the live batches that waited, and goes live if nothing is missing
// among them.
func (m *machine) drainPending(now time.Duration) {
	m.replay.purpose = fill
	for m.pending.first() != nil {
		b := m.pending.pop()
		switch {
		case !m.begun:
			m.startAt(b)
		case b.seq < m.next:
		case b.seq == m.next:
			m.applyBatch(b)
		case m.replay.useful || b.seq >= m.replay.before:
			m.pending.add(b, m.next)
			m.continueReplay(now)
			return
		default:
			m.skipHole(now, b)
			m.replay.useful = true // a later gap may still be replayable
		}
	}
	if m.pending.lossy {
		m.pending.lossy, m.replay.hiddenGap = false, true
		m.continueReplay(now)
		return
	}
	m.replay.err = nil
	m.goLive()
}

// handleReplayError handles a replay that was refused, cut off, or stalled.
func (m *machine) handleReplayError(now time.Duration, id uint64, err error) {
	r := &m.replay
	if !r.active || r.id != id {
		return
	}
	m.effects.cancelReplay()
	r.active, r.err = false, err
	r.tries++
	if r.tries >= maxTries {
		m.giveUp(now)
		return
	}
	r.retryAt = now + time.Duration(r.tries)*retryStep
}

// giveUp goes live without the replay. It resets the source unless that is provably complete, and
// schedules a full replay for after the cool-down.
func (m *machine) giveUp(now time.Duration) {
	m.effects.cancelReplay()
	m.replay.active = false
	m.replay.failedInARow = max(m.replay.tries, m.replay.useless)
	m.coolDown(now)
	m.needsReplay = true
	unsure := m.replay.hiddenGap || m.pending.lossy || !m.hasLastLive
	m.pending.lossy = false
	switch {
	case !m.begun:
	case m.replay.purpose == verify:
		m.reset(ResetRestart)
		m.begun = false
	case unsure:
		m.reset(ResetGap)
		m.begun = false
	}
	for m.pending.first() != nil {
		m.applyWithoutReplay(m.pending.pop())
	}
	m.goLive()
}

// applyWithoutReplay takes a live batch that waited for a replay that failed.
func (m *machine) applyWithoutReplay(b batch) {
	switch {
	case !m.begun:
		m.startAt(b)
	case b.seq == m.next:
		m.applyBatch(b)
	case b.seq > m.next:
		m.resetAtGap(b)
	}
}

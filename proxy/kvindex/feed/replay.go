package feed

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"kvca/proxy/kvindex/zmtp"
)

var errStalled = errors.New("no answer in time")

// outOfOrderError is a response in which no batch had the number that came next.
func outOfOrderError(want uint64) error {
	return fmt.Errorf("the replay lacks batch %d", want)
}

// recovery is the time spent replaying, over all the replays that it takes.
type recovery struct {
	since   time.Duration
	took    time.Duration // until the last tick
	batches uint64        // batches received
}

// purpose is what a replay is for.
//
// fill brings missing batches, verify begins with the last applied batch to see whether the same
// process still publishes, and fresh brings all that the engine has kept.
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
	useful       bool   // one of its batches was applied
	ordered      bool   // and it had the number that came next
	batches      int    // batches received
	hiddenGap    bool   // something is missing that no waiting batch shows
	before       uint64 // lower batches were published before the request
	progress     time.Duration
	retryAt      time.Duration
	tries        int // failed in a row
	useless      int // replays in a row that brought nothing in order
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

// handleReplayed handles one batch of a replay.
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
		m.startOver(now, ResetRestart) // the engine has published less than was applied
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

// drainPending applies the live batches that waited, and goes live if nothing is missing among
// them.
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
		// Batches before b are missing. Another replay may bring them if this one brought any, or
		// if b came after the request.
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

// handleReplayError handles a replay that was rejected, disconnected, or stalled.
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

// applyWithoutReplay applies a live batch that waited for a replay that failed.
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

// parseBatch parses a message from its end, since what comes before the number differs: a topic, or
// none in replies before vLLM 0.26. The payload is the message's own memory.
func parseBatch(frames [][]byte) (seq uint64, payload []byte, err error) {
	if len(frames) < 2 {
		return 0, nil, fmt.Errorf("a message of %d frames came, expected topic, number and batch", len(frames))
	}
	number, payload := frames[len(frames)-2], frames[len(frames)-1]
	if len(number) != 8 {
		return 0, nil, fmt.Errorf("a message came with a number of %d bytes, expected 8", len(number))
	}
	return binary.BigEndian.Uint64(number), payload, nil
}

// parseReply reads one message of a replay. Its first frame is the empty delimiter of a
// socket that was asked by request.
func parseReply(frames [][]byte) (seq uint64, payload []byte, end bool, err error) {
	if len(frames) > 0 && len(frames[0]) == 0 {
		frames = frames[1:]
	}
	seq, payload, err = parseBatch(frames)
	if err != nil {
		return 0, nil, false, fmt.Errorf("replay: %w", err)
	}
	if seq == math.MaxUint64 {
		if len(payload) > 0 {
			return 0, nil, false, fmt.Errorf("replay: the end marker came with %d bytes, expected none", len(payload))
		}
		return seq, nil, true, nil
	}
	return seq, payload, false, nil
}

// replayRequest is the message that requests a replay. Without the delimiter the engine does not
// respond.
func replayRequest(from uint64) [][]byte {
	return [][]byte{{}, binary.BigEndian.AppendUint64(nil, from)}
}

// fetcher asks for replays, one at a time. It belongs to the worker; its goroutine
// ends with the replay.
type fetcher struct {
	ctx    context.Context
	config *Config
	inbox  *inbox
	cancel context.CancelFunc // of the newest
	done   chan struct{}      // closed when it has ended, and all before it
}

// start begins a replay. Its batches and its end go to the inbox under id.
func (f *fetcher) start(id, from uint64) {
	f.abort()
	ctx, cancel := context.WithCancel(f.ctx)
	before, done := f.done, make(chan struct{})
	f.cancel, f.done = cancel, done
	go func() {
		defer close(done)
		defer cancel()
		if before != nil {
			<-before
		}
		if err := f.fetch(ctx, id, from); err != nil {
			f.inbox.put(item{kind: replayFailed, id: id, err: err})
			return
		}
		f.inbox.put(item{kind: replayEnd, id: id})
	}()
}

func (f *fetcher) abort() {
	if f.cancel != nil {
		f.cancel()
	}
}

// close ends the replay and waits for it.
func (f *fetcher) close() {
	f.abort()
	if f.done != nil {
		<-f.done
	}
}

// fetch returns nil once the end marker has arrived. The machine detects a stall and cancels ctx.
func (f *fetcher) fetch(ctx context.Context, id, from uint64) error {
	conn, err := zmtp.Dial(ctx, zmtp.Config{Endpoint: f.config.Replay, Dial: f.config.Dial, Logger: f.config.Logger}, "DEALER")
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.Send(replayRequest(from)...); err != nil {
		return fmt.Errorf("ask %s for a replay: %w", f.config.Replay, err)
	}
	for {
		frames, err := conn.Receive()
		if err != nil {
			return fmt.Errorf("replay from %s: %w", f.config.Replay, err)
		}
		seq, payload, end, err := parseReply(frames)
		if end || err != nil {
			return err
		}
		i := item{kind: replayBatch, id: id, batch: newBatch(seq, bytes.Clone(payload))}
		if err := f.inbox.putReplay(ctx, i); err != nil {
			return err
		}
	}
}

// batchOverheadBytes is what a batch costs in addition to its payload.
const batchOverheadBytes = 128

// pending are live batches that wait for a replay, by number, each once.
type pending struct {
	max   int // bytes
	batch []batch
	bytes int
	// lossy says that a batch was rejected: after the replay there is more to ask for.
	lossy bool
}

// add keeps b unless it is a duplicate. At the bound it first drops the batches below floor, and
// rejects b if that is not enough.
func (p *pending) add(b batch, floor uint64) bool {
	cost := len(b.payload) + batchOverheadBytes
	if p.bytes+cost > p.max {
		p.dropBelow(floor)
	}
	if p.bytes+cost > p.max && len(p.batch) > 0 {
		p.lossy = true
		return false
	}
	i, found := slices.BinarySearchFunc(p.batch, b.seq, func(b batch, seq uint64) int {
		return cmp.Compare(b.seq, seq)
	})
	if !found {
		p.batch = slices.Insert(p.batch, i, b)
		p.bytes += cost
	}
	return true
}

func (p *pending) dropBelow(floor uint64) {
	for len(p.batch) > 0 && p.batch[0].seq < floor {
		p.pop()
	}
}

// first is the lowest; nil if there is none.
func (p *pending) first() *batch {
	if len(p.batch) == 0 {
		return nil
	}
	return &p.batch[0]
}

// end is the number after the highest; 0 if there is none.
func (p *pending) end() uint64 {
	if len(p.batch) == 0 {
		return 0
	}
	return p.batch[len(p.batch)-1].seq + 1
}

func (p *pending) pop() batch {
	b := p.batch[0]
	p.batch[0] = batch{}
	p.batch = p.batch[1:]
	p.bytes -= len(b.payload) + batchOverheadBytes
	return b
}

func (p *pending) clear() {
	p.batch, p.bytes, p.lossy = nil, 0, false
}

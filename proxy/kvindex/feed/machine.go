package feed

import (
	"fmt"
	"hash/maphash"
	"time"
)

// mode is what a machine is doing.
type mode uint8

const (
	connecting mode = iota // the event socket is down
	replaying              // live batches wait for the replay
	live                   // batches are applied as they come
)

const (
	downAfter         = 5 * time.Second        // Config.DownAfter, by default
	silentAfter       = 30 * time.Second       // Config.SilentAfter, by default
	stallAfter        = 3 * time.Second        // the default for a replay that sends nothing
	slowRecoveryAfter = 10 * time.Second       // a recovery that takes this long is reported
	retryStep         = 500 * time.Millisecond // before the second try; twice that before the third
	// maxTries bounds the failed replays in a row. Useless replays get that many tries without
	// pauses, and as many with pauses.
	maxTries = 3
	// longReplayBatches counts batches. The engine's socket drops messages once 1,000 are unread.
	longReplayBatches = 500
	maxReplayRequests = 128         // replays in one recovery, whatever they bring
	minCoolDown       = time.Second // the pause after a useless replay
	maxCoolDown       = 30 * time.Second
	coolDownReset     = time.Minute // this long after a cool-down, the backoff starts over
)

// outcome is what became of a batch that was applied.
type outcome uint8

const (
	applied   outcome = iota
	cleared           // applied, and the engine cleared its cache
	regrouped         // applied, and the earlier blocks belonged to the wrong cache group
	damaged           // not applied; the error says why
)

// effects are the machine's outputs. They run synchronously and in order, and never call back into
// the machine.
type effects interface {
	apply(payload []byte) (outcome, error)
	reset(Reason)
	setLive(bool)
	// startReplay begins a replay and ends the one before. Its results carry id.
	startReplay(id, from uint64)
	// cancelReplay ends the running replay.
	cancelReplay()
}

// batch is a numbered payload, from either socket.
type batch struct {
	seq     uint64
	payload []byte
	sum     uint64
}

var seed = maphash.MakeSeed()

func newBatch(seq uint64, payload []byte) batch {
	return batch{seq, payload, maphash.Bytes(seed, payload)}
}

// machine decides which batches to apply, when to request a replay, and when to reset the source.
// It has no goroutine and no clock: times are arguments.
//
// startReplay makes the fetcher ask the engine, and the results return to handleReplayed,
// handleReplayEnd and handleReplayError. goLive lets lookups see the source, and live batches are
// applied as they come from then on.
type machine struct {
	config  *Config
	effects effects
	counts  Counts

	mode mode
	// isLive is the last value passed to effects.setLive, which says whether the source reflects
	// the engine's cache.
	isLive  bool
	downAt  time.Duration // when the socket went down, while connecting
	downErr error
	dropped bool // the socket was down so long that all blocks were dropped

	// The position in the stream: every available batch below next has been applied. It is valid
	// only if begun is set.
	begun  bool
	next   uint64
	sum    uint64 // the checksum of the batch before next
	hasSum bool

	// The live stream of this connection. It never goes back on its own.
	lastLive    batch // without payload
	hasLastLive bool
	// resumed says that the feed has reconnected without a replay socket. Any first batch but next
	// then means a restart.
	resumed bool

	pending    pending  // live batches that wait for the replay
	replay     replay   // the running or planned one
	recovery   recovery // all replays since the mode became replaying
	longReplay int      // the end marker is not trusted after this many batches

	coolDownFor time.Duration
	coolUntil   time.Duration
	// needsReplay says that a replay would have helped and was not available. It is tried again
	// after coolUntil.
	needsReplay bool
	incomplete  string // why the sink has fewer blocks than the engine
	silence     silenceDetector
}

func newMachine(c *Config, fx effects, now time.Duration) *machine {
	return &machine{config: c, effects: fx, downAt: now, longReplay: longReplayBatches, pending: pending{max: c.MaxPending}}
}

// canReplay reports whether there is a replay socket at all.
func (m *machine) canReplay() bool { return m.config.Replay != "" }

// mayReplay reports whether a replay may begin now.
func (m *machine) mayReplay(now time.Duration) bool {
	return m.canReplay() && now >= m.coolUntil
}

// connected begins the stream of a new connection. The publisher may be another process: with a
// replay socket the last batch is compared. Without one, the first batch must follow the last.
func (m *machine) connected(now time.Duration) {
	m.effects.cancelReplay()
	m.hasLastLive, m.dropped, m.downErr = false, false, nil
	m.pending.clear()
	m.silence.clear()
	if !m.canReplay() {
		m.resumed = m.begun
		m.goLive()
		return
	}
	m.replay = replay{}
	if m.begun && m.hasSum {
		m.requestReplay(now, m.next-1, verify)
	} else {
		m.begun = false
		m.requestReplay(now, 0, fresh)
	}
}

// handleOtherEngine forgets all blocks, since the next events come from another process.
func (m *machine) handleOtherEngine() {
	if m.begun {
		m.reset(ResetRestart)
	}
	m.begun, m.hasSum, m.incomplete = false, false, ""
}

// disconnected keeps the blocks for DownAfter, since a connection can break without a restart.
func (m *machine) disconnected(now time.Duration, err error) {
	if m.mode == connecting {
		return
	}
	m.effects.cancelReplay()
	m.mode, m.downAt, m.downErr = connecting, now, err
	m.replay.active = false
	m.pending.clear()
	m.silence.clear()
}

// handleDialError records a failed connection attempt.
func (m *machine) handleDialError(err error) {
	if m.mode == connecting {
		m.downErr = err
	}
}

// handleMalformed records a message without a sequence number. If it was a batch, the next one will
// show a gap.
func (m *machine) handleMalformed(err error) {
	m.counts.Damaged++
	m.incomplete = fmt.Sprintf("%v: does %s belong to another program?", err, m.config.Endpoint)
}

// tick is called at deadline or later.
func (m *machine) tick(now time.Duration) {
	switch {
	case m.mode == connecting:
		if !m.dropped && now-m.downAt >= m.config.DownAfter {
			m.dropAll()
		}
	case m.mode == replaying && m.replay.active:
		if now-m.replay.progress >= m.config.stallAfter {
			m.handleReplayError(now, m.replay.id, errStalled)
		}
	case m.mode == replaying:
		if now >= m.replay.retryAt {
			m.requestMissing(now)
		}
	case m.needsReplay && now >= m.coolUntil:
		m.replay = replay{err: m.replay.err, failedInARow: m.replay.failedInARow}
		m.requestReplay(now, 0, fresh)
	}
	if m.mode == replaying {
		m.recovery.took = now - m.recovery.since
	}
	m.silence.tick(now, m.config.SilentAfter)
}

// deadline is when tick has something to do; 0 if nothing waits.
func (m *machine) deadline() time.Duration {
	d := m.silence.deadline(m.config.SilentAfter)
	at := func(t time.Duration) {
		if d == 0 || t < d {
			d = max(t, 1)
		}
	}
	switch {
	case m.mode == connecting:
		if !m.dropped {
			at(m.downAt + m.config.DownAfter)
		}
	case m.mode == replaying && m.replay.active:
		at(m.replay.progress + m.config.stallAfter)
	case m.mode == replaying:
		at(m.replay.retryAt)
	case m.needsReplay:
		at(m.coolUntil)
	}
	if m.mode == replaying && m.recovery.took < slowRecoveryAfter {
		at(m.recovery.since + slowRecoveryAfter)
	}
	return d
}

// void forgets what is known, since the engine has cleared its cache, or is known to have
// restarted. The stream continues.
func (m *machine) void() { m.reset(ResetVoid) }

// resync schedules a full replay for when the cool-down is over.
func (m *machine) resync() { m.needsReplay = m.canReplay() }

func (m *machine) dropAll() {
	m.dropped = true
	m.setLive(false)
	if m.begun {
		m.reset(ResetDown)
	}
	m.begun, m.hasSum, m.needsReplay, m.incomplete = false, false, false, ""
}

func (m *machine) reset(why Reason) {
	m.counts.countReset(why)
	m.effects.reset(why)
}

func (m *machine) setLive(live bool) {
	if m.isLive != live {
		m.isLive = live
		m.effects.setLive(live)
	}
}

func (m *machine) goLive() {
	m.mode = live
	m.setLive(true)
}

// coolDown is called after a replay that did not help: the next one waits.
func (m *machine) coolDown(now time.Duration) {
	if now-m.coolUntil > coolDownReset {
		m.coolDownFor = 0
	}
	m.coolDownFor = min(max(2*m.coolDownFor, minCoolDown), maxCoolDown)
	m.coolUntil = now + m.coolDownFor
}

// handleLive handles a batch of the live stream.
func (m *machine) handleLive(now time.Duration, b batch) {
	if m.mode == connecting {
		return // it is from an abandoned connection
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

// handleRewind is called when the live stream repeats itself: a batch sent twice, or, since a new
// process would have a new connection, a broker between the gateway and an engine that restarted.
// During a replay that is left to the replay.
func (m *machine) handleRewind(now time.Duration, b batch) {
	if m.mode == replaying || (b.seq == m.lastLive.seq && b.sum == m.lastLive.sum) {
		m.counts.Overlap++
		return
	}
	m.lastLive = batch{seq: b.seq, sum: b.sum}
	if !m.mayReplay(now) {
		// It may also be an old batch that came late: what it stored can be gone since, so it is
		// not applied.
		m.reset(ResetRestart)
		m.begun, m.needsReplay = true, m.canReplay()
		m.markApplied(b)
		m.incomplete = m.problemRewind(b.seq)
		return
	}
	m.coolDown(now) // a stream that keeps doing this must not cause constant replays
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
		m.needsReplay = m.canReplay() // without one, the next sequence number shows the gap
	case m.mode == live && m.begun:
		m.counts.Gaps++
		m.replay = replay{hiddenGap: true}
		m.requestReplay(now, m.next, fill)
	}
}

// resetAtGap drops all known blocks, since b follows batches that can't be replayed: a block stored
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

// bufferLive keeps a live batch until the replay has ended.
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

// problem tells an operator why the feed may be missing blocks, or returns "".
func (m *machine) problem() string {
	switch {
	case m.mode == connecting && m.dropped:
		return m.problemDown()
	case m.silence.silent:
		return fmt.Sprintf("requests are flowing, but no event arrived at %s for %s: the engine publishes nothing there; "+
			"is prefix caching on, enable_kv_cache_events true and publisher zmq in --kv-events-config, and topic the same as here (%q)?",
			m.config.Endpoint, m.config.SilentAfter, m.config.Topic)
	case m.needsReplay && m.replay.err != nil:
		return fmt.Sprintf("the replay socket %s failed %d times in a row (%v), so blocks stored before are unknown: "+
			"is it the engine's replay_endpoint, and may this host connect to it?", m.config.Replay, m.replay.failedInARow, m.replay.err)
	case m.mode == replaying && m.recovery.took >= slowRecoveryAfter:
		return m.problemLong()
	}
	return m.incomplete
}

func inParentheses(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf(" (%v)", err)
}

func (m *machine) problemDown() string {
	cause := inParentheses(m.downErr)
	if m.config.Bind {
		return fmt.Sprintf("no engine has connected to %s%s: an engine connects where its endpoint has neither * nor ::, "+
			"so is its endpoint this address, and may it reach this host?", m.config.Endpoint, cause)
	}
	return fmt.Sprintf("no event socket at %s%s: is the engine up, and does it bind there? "+
		"It binds only where its endpoint has * or :: (tcp://*:5557); one with an address makes it connect, then use bind: here",
		m.config.Endpoint, cause)
}

func (m *machine) problemLong() string {
	cause := inParentheses(m.replay.err)
	return fmt.Sprintf("the replay from %s has gone on for %s and brought %d batches without an end%s: "+
		"is it the engine's replay_endpoint, and does the engine publish faster than this host reads?",
		m.config.Replay, m.recovery.took.Truncate(time.Second), m.recovery.batches, cause)
}

func (m *machine) problemLateStart(seq uint64) string {
	switch {
	case seq == 0:
		return ""
	case m.canReplay():
		return fmt.Sprintf("the engine's replay ring began at batch %d, expected 0: what was cached before is unknown until it is stored again; "+
			"a larger buffer_steps in --kv-events-config keeps more", seq)
	}
	return fmt.Sprintf("events began at batch %d, expected 0, and there is no replay socket to ask: what was cached before is unknown until "+
		"it is stored again; set replay_endpoint in --kv-events-config, and here", seq)
}

func (m *machine) problemGap(expected, came uint64) string {
	missing := fmt.Sprintf("batch %d came, expected %d: the batches between are lost, so this publisher's index is cleared", came, expected)
	if m.canReplay() {
		return missing + "; the replay socket did not have them: a larger hwm and buffer_steps in --kv-events-config lose less"
	}
	return missing + "; with replay_endpoint in --kv-events-config, set here too, they could be replayed"
}

func (m *machine) problemRewind(seq uint64) string {
	return fmt.Sprintf("batch %d came after later ones on one connection, so this publisher's index is cleared: "+
		"do two engines publish to this endpoint? Each needs its own", seq)
}

func (m *machine) problemDamaged(seq uint64, why error) string {
	return fmt.Sprintf("batch %d could not be read, so this publisher's index is cleared (%v): expected vLLM's or SGLang's KV events; "+
		"does this endpoint belong to another program, or to a later version of the engine?", seq, why)
}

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
	replaying              // live batches wait for what the replay socket says
	live                   // batches are taken as they come
)

const (
	downAfter         = 5 * time.Second        // Config.DownAfter, by default
	silentAfter       = 30 * time.Second       // Config.SilentAfter, by default
	stallAfter        = 3 * time.Second        // of a replay that says nothing, by default
	slowRecoveryAfter = 10 * time.Second       // a recovery that takes this long is reported
	retryStep         = 500 * time.Millisecond // before the second try; twice that before the third
	maxTries          = 3                      // failed replays in a row; also useless ones, first without pauses, then with
	longReplayBatches = 500                    // batches: the engine's socket drops messages once 1,000 are unread
	maxReplayRequests = 128                    // of replays in one recovery, whatever they bring
	minCoolDown       = time.Second            // no replay after one that was of no use
	maxCoolDown       = 30 * time.Second
	coolDownReset     = time.Minute // this long after a cool-down, the next starts at minCoolDown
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
type machine struct {
	config  *Config
	effects effects
	counts  Counts

	mode    mode
	isLive  bool          // the last value passed to SetLive
	downAt  time.Duration // where connecting
	downErr error
	dropped bool // the socket has been down for so long that nothing is known any more

	// The position in the stream: every available batch below next has been applied.
	begun  bool
	next   uint64
	sum    uint64 // of the batch before next
	hasSum bool

	// The live stream of this connection. It never goes back on its own.
	lastLive    batch // without payload
	hasLastLive bool
	resumed     bool // without a replay socket: the first batch must be next

	pending    pending
	replay     replay
	recovery   recovery
	longReplay int // the end marker is not trusted after this many batches

	coolDownFor time.Duration
	coolUntil   time.Duration
	needsReplay bool   // a replay would have helped and could not be had: tried again after coolUntil
	incomplete  string // why what is known is less than what the engine holds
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
// replay socket the last batch is compared, without one the first batch must follow the last.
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

// handleMalformed records a message without a sequence number. If it was a batch, the next one will show
// a gap.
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
// restarted. The stream goes on.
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

package pace

import (
	"cmp"
	"math"
	"time"

	"kvca/internal/room"
	"kvca/state/ledger"
)

const (
	// slowdown is the goal without a setting, as a multiple of the time per token without lower priorities. It is under 2,
	// since the time swings around it.
	slowdown = 1.8
	// leastSlowdown replaces a stated goal that is lower, and leastDuty is the part of the time that lower priorities get for their
	// prefill in any case. So no goal starves them.
	leastSlowdown = 1.15
	leastDuty     = 0.03
	// A sample is clean after cleanReadings without prefill of lower priorities, since a prompt is computed for a while after its
	// booking. An engine that is full of prompts shows no step at all. So they pause until the first clean sample, for
	// probeReadings at most.
	cleanReadings = 3
	probeReadings = 8
	// A stated goal needs no care while it is farBelow times the measured time.
	farBelow = 3
	// leastEvents is how many events make a sample of the step, unless it is clean or plausible.
	leastEvents = 8
	// answerGrowth bounds the growth of the step that is expected from answers that are still to be written, as in assumedGrowth. A
	// step also depends on the number of sequences, and some answers end while others grow.
	answerGrowth = 0.5
	// fewSequences of lower priorities may run however far they are held back.
	fewSequences = 2
	// burstSeconds is for how long unused prefill is saved up. maxDebtSeconds is the longest pause that one prompt causes.
	burstSeconds   = 0.25
	maxDebtSeconds = 30
	// linger is for how long after its last timed event an engine keeps its contexts low, since those take long to end.
	linger = 15 * time.Second
	// timedMemory is for how long after that a new stream is paced from its start.
	timedMemory = time.Hour
	// maxSilence is longer than a prefill and the first sample behind it.
	maxSilence = 4 * time.Second
	// stallMemory is over how many seconds of streaming the stalls are measured.
	stallMemory = 12.0
	// assumedDuty is how much the assumed speed of prefill counts without any stall, as a part of the time. It counts less beside longer ones.
	assumedDuty = 0.03
	// speedRise bounds the growth of that speed with each reading. A stall shows seconds after its prompt was booked, so
	// a batch that begins would else seem to cost nothing.
	speedRise = 1.08
	// maxDuty bounds a part of the time in prefill.
	maxDuty = 0.95
)

// Level returns the index of a priority in ledger.Work.ByPriority.
func Level(p room.Priority) int { return int(min(max(p, room.First), room.Last) - room.First) }

// Pacer limits the lower priorities on one engine. The zero value knows nothing, and limits nothing.
type Pacer struct {
	steps  stepModel
	probed int // readings with streams for which lower priorities have paused; probeReadings after a clean one
	stalls stalls
	speed  float64 // of prefill, by the stalls; 0 before any event
	loads  [ledger.Priorities]Load

	// level and streams are those of the highest priority that had streams of late, at streamedAt.
	level      int
	streams    ledger.PriorityWork
	streamedAt time.Duration
	// timedAt is the last reading with events, or 0. Answers of one token, for example, have none.
	timedAt time.Duration
	// silentSince is from when streams have run without an event.
	silentSince time.Duration

	// debt is the prefill that lower priorities have had beyond the allowed rate, which is in bytes a second.
	debt, rate float64
	// slack is the part of the streams' recent time in which lower priorities ran and left their allowance unused.
	slack   float64
	hadRoom bool // they ran at the last call, and could add contexts

	last, lastRead moment
	quietReadings  int // in a row, without prefill of lower priorities
}

// moment is an engine's work at one time.
type moment struct {
	ledger.Work
	at    time.Duration
	isSet bool
}

// prefillSince returns what the levels from that one on have booked since an earlier moment.
func (m *moment) prefillSince(earlier *moment, level int) (bytes float64) {
	for i := level; i < ledger.Priorities; i++ {
		bytes += float64(max(m.ByPriority[i].Prefill-earlier.ByPriority[i].Prefill, 0))
	}
	return bytes
}

// stalls has fading sums over the time in which streams ran.
type stalls struct {
	prefill, seconds float64
	unread           float64 // the part of seconds since the last reading
	// The others have a term for each event: the time before it, the measured step, and the load.
	events, streamSeconds, stepSeconds, loads float64
}

// stepAt returns the step at a load, by a line that passes no higher than the steps of late. Only the model may promise a
// step below the quickest measured one, or lower priorities would refill the engine before it is empty enough to measure.
// It needs an event.
func (s *stalls) stepAt(steps *stepModel, load float64) float64 {
	recent := s.stepSeconds/s.events + steps.perLoad*(load-s.loads/s.events)
	return min(steps.at(load), max(recent, steps.quickest))
}

// prefillSpeed returns the bytes of prefill that stall the streams for one second.
func (s *stalls) prefillSpeed(steps *stepModel, assumed float64) float64 {
	if s.seconds == 0 || s.streamSeconds == 0 || steps.idle == 0 {
		return assumed
	}
	inSteps := s.events * s.stepAt(steps, s.loads/s.events)
	duty := max(1-inSteps/s.streamSeconds, 0)
	weight := assumedDuty * assumedDuty / (assumedDuty + duty)
	return (s.prefill/s.seconds + weight*assumed) / (duty + weight)
}

func (s *stalls) fade() {
	keep := math.Exp(-s.unread / stallMemory)
	for _, sum := range []*float64{&s.prefill, &s.seconds, &s.events, &s.streamSeconds, &s.stepSeconds, &s.loads} {
		*sum *= keep
	}
	s.unread = 0
}

// Limit returns what lower priorities may add to an engine with that work. Calls must come in the order of their work and times.
func (p *Pacer) Limit(e *room.Engine, w *ledger.Work, now time.Duration) room.Pacing {
	p.advance(moment{Work: *w, at: now, isSet: true})
	p.hadRoom = false
	p.rate = 0
	limit := room.Pacing{Below: room.First + room.Priority(p.level)}
	if p.isProbing(now) {
		return limit
	}
	if p.steps.idle == 0 || !p.hasStreams(now, linger) && !p.keepsCache(now) || p.isFarBelowGoal() {
		return room.Pacing{}
	}
	current, booked := loadOf(e, w)
	step := p.stalls.stepAt(&p.steps, current) + min(p.steps.perLoad, answerGrowth*p.steps.idle)*(booked-current)
	goal, own := p.goal(), &p.loads[p.level]
	duty := 1 - own.Duty - step/goal
	limit.Contexts = duty * goal / max(p.steps.perLoad, p.steps.idle/1000) * e.MemoryOrUsual()
	if SequencesBelow(w, p.level) == 0 {
		limit.Contexts = max(limit.Contexts, 1)
	}

	p.hadRoom = duty > leastDuty && SequencesBelow(w, p.level) > 0
	speed := cmp.Or(p.speed, e.PrefillRate)
	if p.keepsCache(now) {
		duty = min(duty, (1/p.streams.Pause.Seconds()-own.Turnover)*e.MemoryOrUsual()/speed)
	}
	p.rate = max(duty, leastDuty) * speed
	limit.Prefill = math.Inf(1)
	if w.ByPriority[p.level].Streams > 0 || p.keepsCache(now) {
		limit.Prefill = -p.debt
	}
	return limit
}

func (p *Pacer) isProbing(now time.Duration) bool {
	return p.probed < probeReadings && p.hasStreams(now, cleanReadings*time.Second) && !p.isFarBelowGoal()
}

// hasStreams reports whether the engine has had events within some time, or has a stream that will probably have some.
func (p *Pacer) hasStreams(now, within time.Duration) bool {
	if p.last.ByPriority[p.level].Streams > 0 {
		within = timedMemory
	}
	return p.timedAt > 0 && now-p.timedAt < within
}

// IsSilent reports whether the engine's streams had got nothing for seconds at the last call of Limit. It may hang.
func (p *Pacer) IsSilent() bool { return p.last.at-p.silentSince > maxSilence }

// keepsCache reports whether a paused conversation may come back. All prompts together must not replace the cache sooner.
func (p *Pacer) keepsCache(now time.Duration) bool { return now < p.streamedAt+p.streams.Pause }

// SequencesBelow counts the running sequences of the priorities below a level.
func SequencesBelow(w *ledger.Work, level int) (sequences int64) {
	for _, lower := range w.ByPriority[level+1:] {
		sequences += lower.Sequences
	}
	return sequences
}

// advance counts the time since the last call. A debt stands still between two streams, or each short stream would meet a long prompt.
func (p *Pacer) advance(now moment) {
	seconds, hadStreams := max(now.at-p.last.at, 0).Seconds(), p.last.ByPriority[p.level].Streams > 0
	if hadStreams || p.keepsCache(now.at) {
		p.settleDebt(now.prefillSince(&p.last, p.level+1), seconds)
	}
	if hadStreams {
		p.stalls.prefill += now.prefillSince(&p.last, 0)
		p.stalls.seconds += seconds
		p.stalls.unread += seconds
	}
	if !hadStreams || now.Events != p.last.Events {
		p.silentSince = now.at
	}
	p.last = now
	for level, work := range now.ByPriority {
		if work.Streams > 0 && (level <= p.level || p.streams.Streams == 0 || now.at-p.streamedAt > linger) {
			p.level, p.streams, p.streamedAt = level, work, now.at
			return
		}
	}
}

// settleDebt counts the prefill that lower priorities have booked in so many seconds.
func (p *Pacer) settleDebt(prefill, seconds float64) {
	debt := p.debt + prefill - p.rate*seconds
	p.debt = min(max(debt, -p.rate*burstSeconds), p.rate*maxDebtSeconds)
	p.slack *= math.Exp(-seconds / stallMemory)
	if p.hadRoom && p.debt > debt {
		p.slack += min((p.debt-debt)/p.rate, seconds) / (stallMemory + seconds)
	}
}

// isFarBelowGoal reports whether all streams have stated a goal that needs no care.
func (p *Pacer) isFarBelowGoal() bool {
	return p.streams.Unstated == 0 && farBelow*p.stalls.streamSeconds < p.streams.Goal.Seconds()*p.stalls.events
}

// goal returns the seconds that an event may take. Without lower priorities the streams would have all engines.
func (p *Pacer) goal() float64 {
	spread := float64(cmp.Or(p.streams.GatheredPercent, 100)) / 100
	alone := p.steps.idle * p.loads[p.level].slowdownOf(spread)
	stated := max(p.streams.Goal.Seconds(), leastSlowdown*alone)
	switch {
	case p.streams.Unstated == 0:
		return stated
	case p.streams.Goal == 0:
		return slowdown * alone
	}
	return min(stated, slowdown*alone)
}

// loadOf returns an engine's load as stepModel has it: at this moment, and when its answers will have grown.
func loadOf(e *room.Engine, w *ledger.Work) (current, booked float64) {
	prompts := 0.0
	for _, p := range w.ByPriority {
		prompts += float64(p.Contexts)
	}
	written := e.WrittenAnswers()
	return (prompts + written) / e.MemoryOrUsual(), (prompts + max(written, float64(e.Answers))) / e.MemoryOrUsual()
}

// Read learns from the work since its last call. It expects about one call a second, after Limit with the same engine.
func (p *Pacer) Read(e *room.Engine) {
	now, before := &p.last, &p.lastRead
	if before.isSet && now.at > before.at {
		p.readEvents(e, now, before)
		p.readLoads(e, now, before)
	}
	p.lastRead = p.last
}

func (p *Pacer) readEvents(e *room.Engine, now, before *moment) {
	if p.isProbing(now.at) && (now.ByPriority[p.level].Streams > 0 || now.Events > before.Events) {
		p.probed++
	}
	p.quietReadings++
	if now.prefillSince(before, p.level+1) > 0 {
		p.quietReadings = 0
	}
	events := float64(now.Events - before.Events)
	if events <= 0 {
		return
	}
	p.timedAt = now.at
	load, _ := loadOf(e, &now.Work)
	seconds := float64(now.Micros-before.Micros) / 1e6
	step := min(math.Exp(float64(now.LogSteps-before.LogSteps)/events/ledger.StepScale)/1e6, seconds/events)
	isClean := p.quietReadings >= cleanReadings
	if p.probed < probeReadings && (isClean || events >= leastEvents && step < p.steps.at(load)) {
		p.steps = stepModel{} // its samples had prefill
	}
	if isClean {
		p.probed = probeReadings
	}
	sample := stepSample{load: load, seconds: step}
	if isClean || p.steps.isPlausible(sample) || events >= leastEvents && (p.quietReadings > 0 || p.probed >= probeReadings) {
		p.steps.wasNearIdle = p.steps.wasNearIdle || SequencesBelow(&now.Work, p.level) <= fewSequences
		p.steps.add(sample, isClean)
	}
	if p.steps.isOutdated() {
		p.steps = stepModel{}
		p.probed = 0
	}
	p.stalls.fade()
	p.stalls.events += events
	p.stalls.streamSeconds += seconds
	p.stalls.stepSeconds += events * step
	p.stalls.loads += events * load
	p.speed = min(p.stalls.prefillSpeed(&p.steps, e.PrefillRate), speedRise*cmp.Or(p.speed, e.PrefillRate))
}

func (p *Pacer) readLoads(e *room.Engine, now, before *moment) {
	seconds, speed := (now.at - before.at).Seconds(), cmp.Or(p.speed, e.PrefillRate)
	growth := assumedGrowth
	if p.steps.idle > 0 {
		growth = p.steps.perLoad / p.steps.idle
	}
	all, _ := loadOf(e, &now.Work)
	for level, work := range now.ByPriority {
		prefill := now.prefillSince(before, level) - now.prefillSince(before, level+1)
		load := float64(work.Contexts) / e.MemoryOrUsual()
		fill := load * min(e.UsedMemory()/max(all, 1e-9), 1)
		if slots := e.KnownSlots(); slots > 0 {
			fill = max(fill, float64(work.Sequences)/float64(slots))
		}
		p.loads[level].follow(Load{Duty: prefill / seconds / speed, Steps: growth * load, Fill: fill, Turnover: prefill / seconds / e.MemoryOrUsual()}, seconds)
	}
}

// State returns what Gather needs to know.
func (p *Pacer) State() State {
	s := State{Loads: p.loads, IdleStep: p.steps.idle, Slack: p.slack, KeepsCache: p.keepsCache(p.last.at)}
	if p.stalls.events > 0 {
		s.EventSeconds = p.stalls.streamSeconds / p.stalls.events
	}
	return s
}

package admissiontest

import (
	"fmt"
	"math"
)

// The scenarios.
const (
	withChats = "chats"
	twoTeams  = "teams"
	lone      = "lone"
)

// scenarios has five entries, so that 50 consecutive seeds combine each kind of engine with each
// entry.
var scenarios = []string{withChats, twoTeams, withChats, lone, withChats}

const (
	// cpuSeconds is the CPU budget of a run, according to estimateCPU. It keeps fleets of fast
	// engines small.
	cpuSeconds = 1.2
	// longSeconds is the duration of a cheap draw. It is long enough to reveal slow cycles in which
	// the gateway learns and forgets an estimate.
	longSeconds = 120
	// longestLegSeconds is well below the timeout for a request to a prefill engine.
	longestLegSeconds = 18
	// leastChats is the minimum number of chats from which a p90 is computed.
	leastChats = 40
)

// draw is the setup that one seed generates. Its times are seconds since the batches started.
type draw struct {
	seed     uint64
	scenario string
	nodes    int
	fleet    fleet
	batches  []batch
	chats    chats // the rate is 0 in scenarios without chats
	// Throughput and shares are measured in the window from warm to end.
	warm, end float64
	// chatsFrom is the time from which chats are measured.
	chatsFrom float64
	isPlain   bool // see dropSilences
	// hasNoClasses gives all tenants the default class. With sharesKey, they are end users of the first tenant's key.
	hasNoClasses, sharesKey bool
}

// newDraw returns the setup for a seed. It picks the kinds of engine and batch and the engine's
// speed only once, so that the CPU budget does not bias them. It redraws the sizes until they fit.
func newDraw(seed uint64) draw {
	switch {
	case seed >= firstSituation:
		return situationDraw(seed)
	case seed >= firstHybrid: // handled below, like an ordinary seed
	case seed >= firstHybridTeams:
		return hybridTeams(seed)
	case seed >= firstVisit:
		return visitDraw(seed)
	case seed >= firstOneToken:
		return oneTokenAnswers(seed)
	case seed >= firstStatedGoal:
		return statedGoal(seed)
	case seed >= firstNamedModel:
		return namedModel(seed)
	case seed >= firstFixedFleet:
		return eightEngines(seed)
	case seed >= firstLight:
		return lightDraw(seed)
	}
	d := newDice(seed, 0)
	kinds := uint64(len(engineKinds))
	engineKind := engineKinds[seed%kinds]
	speed := drawSpeed(d, engineKind)
	if (seed+seed/kinds)%2 == 1 { // 100 seeds in a row have each kind in each scenario with both timings
		speed = speed.WithRandomExperts(newDice(seed, 101).Rand)
	}
	batchKind := drawBatchKind(d, engineKind)
	nodes := oneOf(d, 1, 1, 1, 2, 3, 3, 5, 8)
	for budget := cpuSeconds; ; budget *= 1.02 {
		w := draw{seed: seed, nodes: nodes, scenario: scenarios[(seed+seed/kinds)%uint64(len(scenarios))]}
		w.fleet = drawFleet(d, engineKind, speed)
		w.fleet.setAttention(drawAttention(seed))
		w.drawTraffic(d, batchKind)
		w.setWindow()
		if w.hasOneScarceResource() && w.estimateCPU() <= budget {
			w.end = max(w.end, min(math.Floor(w.end*cpuSeconds/w.estimateCPU()), longSeconds))
			w.drawRoles(newDice(seed, 100))
			w.drawSilences(newDice(seed, 102))
			return w
		}
	}
}

func (w *draw) drawTraffic(d dice, batchKind string) {
	w.batches = []batch{drawBatch(d, w.fleet, "batch", batchKind)}
	switch w.scenario {
	case withChats:
		w.chats = drawChats(d, w.fleet)
	case twoTeams:
		w.batches = append(w.batches, drawBatch(d, w.fleet, "other", drawBatchKind(d, w.fleet.kind)))
		w.batches[d.IntN(2)].weight = oneOf(d, 1, 2, 3)
	}
}

// drawRoles gives some fleets prefill engines, or a LoRA adapter on some of the engines. With two
// teams, the one with the lower weight uses the adapter, so that those engines are enough for its
// share. Two teams never get prefill engines, because they would then share two resources.
func (w *draw) drawRoles(d dice) {
	f, b := &w.fleet, &w.batches[0]
	maySplit := (f.kind == dense || f.kind == fewSlots || f.kind == gaugesOnly) && w.scenario != twoTeams && b.kind != choices
	switch chance := d.IntN(4); {
	case chance < 2 && maySplit:
		f.prefillEngines = oneOf(d, 1, f.engines)
		f.split = oneOf(d, "always", "cost")
		// Add enough prefill engines. Otherwise, in the run without a queue, prefill requests would
		// time out and the decode engines would compute them, contrary to --split always.
		if backlog := float64(b.clients) * estimateFull(*f, b.shape).promptSeconds; f.split == "always" {
			f.prefillEngines = max(f.prefillEngines, int(math.Ceil(backlog/longestLegSeconds)))
		}
	case chance == 3 && f.engines > 1 && f.kind != llamaCpp && f.kind != sglang:
		f.withAdapter = (f.engines + 1) / 2
		switch {
		case w.scenario == withChats && d.IntN(2) == 0:
			w.chats.model = adapter
		case w.scenario == twoTeams && w.batches[1].weight < b.weight:
			w.batches[1].model = adapter
		default:
			b.model = adapter
		}
	}
}

// setWindow sets the measurement window. It starts after the first responses have ended, and covers
// three more rounds of responses. A slow fleet gets enough time for 150 requests, to limit the
// noise in its figures.
func (w *draw) setWindow() {
	w.warm = 10
	length := 30.0
	for _, b := range w.batches {
		full := estimateFull(w.fleet, b.shape)
		w.warm = max(w.warm, math.Ceil(1.5*full.answerSeconds))
		length = max(length, 3*full.answerSeconds, min(150*full.requestSeconds/w.fleet.allRanks(), 300))
	}
	w.end = w.warm + math.Ceil(length)
	if w.chats.rate > 0 {
		w.end = max(w.end, math.Ceil(w.chats.from+leastChats/w.chats.rate), math.Ceil(leastChats/w.chats.rate))
	}
}

// hasOneScarceResource reports whether two teams clearly have the same bottleneck resource.
// Otherwise their fair shares are not well defined.
func (w draw) hasOneScarceResource() bool {
	if w.scenario != twoTeams {
		return true
	}
	a := estimateFull(w.fleet, w.batches[0].shape)
	b := estimateFull(w.fleet, w.batches[1].shape)
	return a.scarce == b.scarce && min(a.margin, b.margin) >= 1.3
}

// saturates reports whether the draw has the given scenario and saturates its fleet. It is false
// for draws whose chats come and go, which are evaluated separately.
func (w draw) saturates(scenario string) bool {
	return w.scenario == scenario && !w.isLight() && !w.isVisit()
}

// scarce returns the first batch's bottleneck resource.
func (w draw) scarce() resource { return estimateFull(w.fleet, w.batches[0].shape).scarce }

func (w draw) estimateCPU() float64 {
	perSecond := 0.001 * (float64(w.nodes) + w.chats.rate)
	for _, b := range w.batches {
		perSecond += estimateCPU(w.fleet, b.shape) / float64(len(w.batches))
	}
	return w.end * perSecond
}

// String has the words that -match looks for.
func (w draw) String() string {
	load := "saturated"
	if w.isLight() {
		load = "light"
	} else if w.isVisit() {
		load = "visit"
	}
	text := fmt.Sprintf("%s %s nodes=%d %v scarce=%v window=%g-%gs", load, w.scenario, w.nodes, w.fleet, w.scarce(), w.warm, w.end)
	for _, b := range w.batches {
		text += fmt.Sprint(" | ", b)
		if w.scenario == twoTeams {
			text += fmt.Sprint(" weight=", b.weight)
		}
	}
	if w.scenario == withChats {
		text += fmt.Sprint(" | ", w.chats)
	}
	return text
}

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

// scenarios has a length that gives each kind of engine each entry in 50 seeds.
var scenarios = []string{withChats, twoTeams, withChats, lone, withChats}

const (
	// cpuSeconds is what a run should take at most, by estimateCPU. It keeps fast fleets small.
	cpuSeconds = 1.2
	// longSeconds is how long a cheap draw goes on, so that slow cycles of learning and forgetting show.
	longSeconds = 120
	// longestLegSeconds is well below the time after which a prefill leg is given up.
	longestLegSeconds = 18
	// leastChats is how many chats a p90 is to rest on.
	leastChats = 40
)

// draw is all that a seed decides. Its times are seconds from the batches' start.
type draw struct {
	seed     uint64
	scenario string
	nodes    int
	fleet    fleet
	batches  []batch
	chats    chats // with a rate of 0 in other scenarios
	// Throughput and shares count from warm to end.
	warm, end float64
	// chatsFrom is from when the chats count.
	chatsFrom float64
	isPlain   bool // see dropSilences
	// hasNoClasses gives all tenants the default class. With sharesKey, they are end users of the first tenant's key.
	hasNoClasses, sharesKey bool
}

// newDraw decides the kinds and the speed once, so that the bound on CPU can't favor any. It draws the sizes until they suit.
func newDraw(seed uint64) draw {
	switch {
	case seed >= firstSituation:
		return situationDraw(seed)
	case seed >= firstHybrid: // as below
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

// drawRoles gives some fleets an adapter on a part of the engines, or prefill engines. Of two teams the lighter one uses the
// adapter, so that its engines allow its share. Teams get no prefill engines, since a share would be of two resources.
func (w *draw) drawRoles(d dice) {
	f, b := &w.fleet, &w.batches[0]
	maySplit := (f.kind == dense || f.kind == fewSlots || f.kind == gaugesOnly) && w.scenario != twoTeams && b.kind != choices
	switch chance := d.IntN(4); {
	case chance < 2 && maySplit:
		f.prefillEngines = oneOf(d, 1, f.engines)
		f.split = oneOf(d, "always", "cost")
		// Without a queue, legs would else time out and be computed by the decode engines, which "always" does not ask for.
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

// setWindow lets the first answers end before the window, and three further rounds within it. A slow fleet gets the time for
// 150 requests, so that chance does not decide its figures.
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

// hasOneScarceResource reports whether two teams clearly run out of the same resource. Otherwise no share is the right one.
func (w draw) hasOneScarceResource() bool {
	if w.scenario != twoTeams {
		return true
	}
	a := estimateFull(w.fleet, w.batches[0].shape)
	b := estimateFull(w.fleet, w.batches[1].shape)
	return a.scarce == b.scarce && min(a.margin, b.margin) >= 1.3
}

// saturates reports whether the draw has that scenario, and fills its fleet. Visits are judged apart.
func (w draw) saturates(scenario string) bool {
	return w.scenario == scenario && !w.isLight() && !w.isVisit()
}

// scarce is what the first batch runs out of.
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

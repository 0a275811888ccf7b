package admissiontest

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// For seeds from firstSituation on, the last two digits are an index into situations. The digits
// before them are a variant, which selects the random stream, the number of nodes and the model's
// attention.
const firstSituation = 16_000_000_000

// situation is a traffic pattern for nodes without --max-active. All tenants have the same priority
// class unless hasClasses is set.
type situation struct {
	name    string
	engines int
	// setUp changes the fleet, unless it is nil. The model then has no hybrid variant.
	setUp func(*fleet)
	// jobs is the number of tenants that each send the batch. 0 means one.
	jobs                  int
	batch                 batch
	chats                 chats
	hasClasses, sharesKey bool
	warm, end             float64
	// The chats' median latency may be at most mostChat times what it is with --max-active 0. If
	// mostChat is 0, it is not checked. The batch must keep leastBatch of its throughput.
	mostChat, leastBatch float64
}

var (
	flood        = batch{kind: extract, shape: shape{prompt: 10_000, answer: 60}, clients: 48, limit: exactLimit}
	longPrompts  = batch{kind: extract, shape: shape{prompt: 19_000, answer: 200}, clients: 160, streams: true, rampSeconds: 8}
	longAnswers  = batch{kind: reason, shape: shape{prompt: 400, answer: 1600}, clients: 300, streams: true, rampSeconds: 8}
	shortPrompts = batch{kind: extract, shape: shape{prompt: 1000, answer: 100}, clients: 10, streams: true, limit: exactLimit, rampSeconds: 5}
	agents       = batch{kind: extract, shape: shape{prompt: 4000, answer: 150}, clients: 300, streams: true, turns: 6, namesClients: true, rampSeconds: 20}

	shortChats = chats{prompt: 500, answer: 60, rate: 1}
	longChats  = chats{prompt: 1200, answer: 120, rate: 1, pause: 5}
	monitor    = chats{prompt: 20, answer: 60, rate: 1.0 / 30, isRegular: true, pause: neverSeconds}
)

func (b batch) with(change func(*batch)) batch {
	change(&b)
	return b
}

func (b batch) withClients(n int) batch { return b.with(func(b *batch) { b.clients = n }) }

func (b batch) streamed() batch { return b.with(func(b *batch) { b.streams = true }) }

func (b batch) timingOut(t timeout) batch { return b.with(func(b *batch) { b.timeout = t }) }

func withOffloading(f *fleet) { f.CPUTier = 4 }

func asLlamaCpp(f *fleet) {
	f.kind = llamaCpp
	f.specialize(newDice(0, 0))
}

func (c chats) startingAt(second float64) chats {
	c.from = second
	return c
}

// unharmed is the fraction of its throughput that traffic keeps if the queue stays off. Repeats of
// a run differ by 2 %.
const unharmed = 0.95

var situations = []situation{
	{name: "flood", engines: 2, batch: flood, chats: shortChats, warm: 15, end: 40, mostChat: 0.4, leastBatch: 0.6},
	{name: "flood-on-eight", engines: 8, batch: flood.withClients(192), chats: shortChats, warm: 15, end: 40, mostChat: 0.4, leastBatch: 0.85},
	{name: "flood-on-one", engines: 1, batch: flood.withClients(24), chats: shortChats, warm: 30, end: 90, mostChat: 0.4, leastBatch: 0.3},
	{name: "streaming-flood", engines: 2, batch: flood.streamed(), chats: shortChats, warm: 15, end: 40, mostChat: 0.4, leastBatch: 0.6},
	{name: "one-key", engines: 2, batch: flood, chats: shortChats, sharesKey: true, warm: 15, end: 40, mostChat: 0.4, leastBatch: 0.6},
	{name: "classes", engines: 2, batch: flood, chats: shortChats, hasClasses: true, warm: 15, end: 40, mostChat: 0.4, leastBatch: 0.6},
	{name: "chats-join", engines: 2, batch: flood, chats: shortChats.startingAt(30), warm: 45, end: 90, mostChat: 0.4, leastBatch: 0.6},
	{name: "ten-jobs-and-chats", engines: 2, jobs: 10, batch: flood.withClients(10), chats: shortChats, warm: 60, end: 100, mostChat: 0.4, leastBatch: 0.6},
	{name: "long-prompts", engines: 2, batch: longPrompts, chats: longChats, warm: 20, end: 100, mostChat: 0.4, leastBatch: 0.6},
	{name: "long-responses", engines: 2, batch: longAnswers, chats: longChats, warm: 50, end: 130, mostChat: 0.6, leastBatch: 0.6},
	{name: "long-responses-join", engines: 2, batch: longAnswers, chats: longChats.startingAt(40), warm: 100, end: 160, mostChat: 0.6, leastBatch: 0.6},
	{name: "long-responses-unstreamed", engines: 2, batch: longAnswers.with(func(b *batch) { b.streams = false }), chats: longChats.startingAt(40), warm: 100, end: 160, mostChat: 0.6, leastBatch: 0.6},

	{name: "lone", engines: 2, batch: flood.streamed(), warm: 15, end: 60, leastBatch: unharmed},
	{name: "ten-jobs", engines: 2, jobs: 10, batch: flood.streamed().withClients(10).with(func(b *batch) { b.rampSeconds = 10 }), warm: 15, end: 90, leastBatch: unharmed},
	{name: "agents", engines: 16, batch: agents.with(func(b *batch) { b.answer = 50 }), warm: 20, end: 30, leastBatch: unharmed},
	{name: "agents-in-overload", engines: 2, batch: agents, warm: 30, end: 90, leastBatch: unharmed},
	{name: "monitor", engines: 2, batch: flood, chats: monitor, warm: 0, end: 180, leastBatch: unharmed},
	{name: "monitor-and-long-responses", engines: 2, batch: longAnswers, chats: monitor.startingAt(20), warm: 0, end: 180, leastBatch: unharmed},
	{name: "offloaded-agents", engines: 16, setUp: withOffloading, batch: agents.with(func(b *batch) { b.answer = 50 }), warm: 20, end: 30, leastBatch: unharmed},
	{name: "offloaded-agents-in-overload", engines: 2, setUp: withOffloading, batch: agents, warm: 30, end: 90, leastBatch: unharmed},
	{name: "lone-on-llama.cpp", engines: 2, setUp: asLlamaCpp, batch: shortPrompts.withClients(40), warm: 15, end: 60, leastBatch: unharmed},
	{name: "ten-jobs-on-llama.cpp", engines: 2, setUp: asLlamaCpp, jobs: 10, batch: shortPrompts, warm: 15, end: 60, leastBatch: unharmed},

	// Without the queue a response of the flood takes about 9 s, and a long response up to a minute.
	{name: "named-timeout", engines: 2, batch: flood.timingOut(timeout{20, true}), chats: shortChats, warm: 15, end: 90, mostChat: 0.4, leastBatch: 0.5},
	{name: "unnamed-timeout", engines: 2, batch: flood.timingOut(timeout{30, false}), chats: shortChats, warm: 15, end: 90, mostChat: 0.4, leastBatch: 0.5},
	{name: "long-responses-with-timeout", engines: 2, batch: longAnswers.with(func(b *batch) { b.streams = false }).timingOut(timeout{70, true}), chats: longChats.startingAt(40), warm: 40, end: 160, leastBatch: 0.5},
}

func situationDraw(seed uint64) draw {
	s, variant := situations[seed%100], (seed-firstSituation)/100
	profile := engine.Profile8B
	profile.KVTokens = 128 << 10
	w := draw{
		seed: seed, scenario: lone, nodes: 1 + 2*int(variant%2), warm: s.warm, end: s.end, chatsFrom: s.warm, chats: s.chats,
		fleet:        fleet{kind: dense, engines: s.engines, ServerConfig: engine.ServerConfig{Model: model, Profile: profile, Ranks: 1, MaxModelLen: 32_768}},
		hasNoClasses: !s.hasClasses, sharesKey: s.sharesKey,
	}
	if s.setUp != nil {
		s.setUp(&w.fleet)
	} else if variant/2%2 == 1 {
		w.fleet.setAttention(oneOf(newDice(seed, 103), engine.LinearAttention, engine.SlidingWindow))
	}
	if s.chats.rate > 0 {
		w.scenario = withChats
		w.chats.model = model
	}
	for i := range max(s.jobs, 1) {
		b := s.batch
		b.tenant, b.model, b.limit = fmt.Sprint("job-", i), model, cmp.Or(b.limit, noLimit)
		b.choices, b.weight = 1, 1
		w.batches = append(w.batches, b)
	}
	return w
}

// unqueued returns the player of the baseline runs: the last release if -release is set, and
// otherwise this version. The baseline runs with --max-active 0.
func unqueued(t *testing.T) player {
	if *releaseTree == "" {
		return player{program: thisVersion.program, file: *keptFile}
	}
	release, err := buildRelease(t.Context(), *releaseTree, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return release
}

// compareWithNoQueue runs one variant of a situation. chat is the ratio of the chats' response
// times, and batch is the ratio of the batch's throughputs.
func compareWithNoQueue(t *testing.T, base player, index int, variant uint64) (chat, batch float64) {
	d := newDraw(firstSituation + 100*variant + uint64(index))
	fair, err := thisVersion.play(t.Context(), d, byDefault)
	if err != nil {
		t.Fatal(err)
	}
	unfair, err := base.play(t.Context(), d, noQueue)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("-draws %d, %d nodes, %v: chats take %.2f s (p90 %.2f) against %.2f s, and the batch keeps %.2f",
		d.seed, d.nodes, d.fleet.attention, fair.ChatMedian, fair.ChatP90, unfair.ChatMedian, fair.Work/unfair.Work)
	if fair.Failed > unfair.Failed {
		t.Errorf("%d requests have failed (%d without the queue), the last with %s", fair.Failed, unfair.Failed, fair.Failure)
	}
	return fair.ChatMedian / unfair.ChatMedian, fair.Work / unfair.Work
}

// check checks the situation's bounds on the geometric means over count variants.
func (s situation) check(t *testing.T, base player, first, count uint64) {
	index := slices.IndexFunc(situations, func(other situation) bool { return other.name == s.name })
	meanChat, meanBatch := 1.0, 1.0
	for variant := first; variant < first+count; variant++ {
		chat, batch := compareWithNoQueue(t, base, index, variant)
		meanChat *= math.Pow(chat, 1/float64(count))
		meanBatch *= math.Pow(batch, 1/float64(count))
	}
	if s.mostChat > 0 && !(meanChat <= s.mostChat) {
		t.Errorf("the chats take %.2f times as long as with --max-active 0, want %.2f at most", meanChat, s.mostChat)
	}
	if !(meanBatch >= s.leastBatch) {
		t.Errorf("the batch keeps %.2f of its throughput, want %.2f at least", meanBatch, s.leastBatch)
	}
}

func TestScriptYieldsToChatsOnThreeNodesWithoutSettings(t *testing.T) {
	longtest.SkipIfShort(t)
	situations[0].check(t, unqueued(t), 1, 1)
}

// Four consecutive variants cover one node and three nodes, each with a dense and a hybrid model.
func TestStudyFairByDefault(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	base := unqueued(t)
	for _, s := range situations {
		t.Run(s.name, func(t *testing.T) { s.check(t, base, *firstSeed, cmp.Or(*seedCount, 4)) })
	}
}

package fleet_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// chatTokens is about the length of a first turn in these tests.
const chatTokens = 2000

// oneEngine is a router with one backend, whose responses the test supplies.
type oneEngine struct {
	*routertest.Rig
	users int
}

func newOneEngine(t *testing.T, c fleet.Capacity) *oneEngine {
	g := routertest.NewOnMap(t, 1, blockmap.Config{MaxBytes: 64 << 20, TTL: 24 * time.Hour})
	g.DescribeAll(c)
	return &oneEngine{Rig: g}
}

// outcome may change a follow-up, and returns its cached tokens, given the tokens of the previous
// turn.
type outcome func(req *query.Request, last int64) int64

func hits(_ *query.Request, last int64) int64 { return last }

func misses(*query.Request, int64) int64 { return 0 }

// returnFrom starts chats with a total of depth tokens, and then gives up to twelve of them a
// second turn from that depth in the cache. A busy chat sends requests in between, so that the
// misses don't look like a flush.
func (e *oneEngine) returnFrom(depth int, answer outcome) {
	var chats []*routertest.Chat
	for range depth / chatTokens {
		e.users++
		chats = append(chats, routertest.NewChat(e.users, routertest.Text(e.users, 4*chatTokens-2000)))
		e.Answer(chats[len(chats)-1].Next(), 0)
	}
	busy := routertest.Request(cbr.FollowUp, routertest.Text(0, 4*chatTokens))
	for i, c := range chats[:min(len(chats), 12)] {
		e.Answer(busy, chatTokens)
		req := c.Next()
		e.Answer(req, answer(req, chatTokens-int64(i))) // equal hits would look like large blocks
	}
}

func (e *oneEngine) size() fleet.Capacity { return e.Capacity(e.Members[0], "m") }

func (e *oneEngine) wantTokens(after string, want int) {
	e.Helper()
	if got := e.size().Tokens; !routertest.Within(float64(got.Value), float64(want), 0.2) {
		e.Errorf("after %s the size is %v, want about %d", after, got, want)
	}
}

func gpuOnly(tokens int) fleet.Capacity {
	return fleet.Capacity{Tokens: fleet.Count(tokens, fleet.FromEngine), GPUTokens: tokens}
}

// withTier adds an offloaded cache. If tokens equals the GPU's size, the offloaded size is unknown.
func withTier(c fleet.Capacity, tokens int) fleet.Capacity {
	c.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromEngine}
	c.Tokens.Value = tokens
	return c
}

func TestSizeBecomesTheDepthAtWhichPromptsStopHitting(t *testing.T) {
	for name, told := range map[string]fleet.Capacity{
		"nothing told":    {},
		"an unsized tier": withTier(gpuOnly(100_000), 100_000),
		"sliding windows": checkpointCache(400_000, fleet.Layout{BlockTokens: 32}),
	} {
		e := newOneEngine(t, told)
		e.returnFrom(120_000, hits)
		e.returnFrom(160_000, misses)
		e.wantTokens(name+" and misses", 150_000)
		for depth := 160_000; depth <= 250_000; depth += 30_000 {
			e.returnFrom(depth, hits)
		}
		if got := e.size().Tokens; got.Value < 230_000 || got.From != fleet.FromTraffic {
			t.Errorf("%s: after deeper hits the size is %v, want 250,000 or more", name, got)
		}
	}
}

func TestHitOnTheLastResponseDoesNotProveALargerCache(t *testing.T) {
	e := newOneEngine(t, checkpointCache(97_814, fleet.Layout{BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632}))
	for range 60 {
		e.returnFrom(10_000, func(req *query.Request, _ int64) int64 { return req.Bytes / 4 / 544 * 544 })
	}
	if got := e.size(); got.Tokens.From != fleet.FromEngine || got.Kind.Value != fleet.CacheCheckpoints {
		t.Errorf("the size is %v of the kind %s", got.Tokens, got.Kind.Value)
	}
}

func TestDeeperHitsOutweighMisses(t *testing.T) {
	e := newOneEngine(t, withTier(gpuOnly(50_000), 50_000))
	e.returnFrom(120_000, hits)
	e.returnFrom(160_000, hits)
	e.returnFrom(100_000, misses)
	e.wantTokens("misses above hits", 200_000)
}

func TestExplainedMissesShrinkNothing(t *testing.T) {
	missing := func(edit func(*query.Request)) outcome {
		return func(req *query.Request, _ int64) int64 { edit(req); return 0 }
	}
	for name, c := range map[string]struct {
		layout fleet.Layout
		answer outcome
		want   int
	}{
		"nothing explains them": {answer: misses, want: 115_000},
		"large blocks":          {fleet.Layout{BlockTokens: 4096}, misses, 200_000},
		"dropped reasoning":     {answer: missing(func(r *query.Request) { r.EndsToolLoop = true }), want: 200_000},
		"dropped tools":         {answer: missing(func(r *query.Request) { r.NarrowsTools = true }), want: 200_000},
		"an image":              {answer: missing(func(r *query.Request) { r.Media = true }), want: 200_000},
		"a stored history":      {answer: missing(func(r *query.Request) { r.PartialPrompt = true }), want: 200_000},
		"log probabilities":     {answer: missing(func(r *query.Request) { r.SkipsCache = true }), want: 200_000},
	} {
		told := withTier(gpuOnly(50_000), 50_000)
		told.Layout = c.layout
		e := newOneEngine(t, told)
		e.returnFrom(120_000, c.answer)
		e.wantTokens(name, c.want)
	}
}

func TestNoSizeIsLearnedFromACrowdedCheckpointCacheUnderAnyPolicy(t *testing.T) {
	const told = 200_000
	for _, policy := range policy.PolicyNames() {
		for bypass, want := range map[int64]int{0: 115_000, 4: told} {
			e := &oneEngine{Rig: routertest.New(t, 1, func(c *router.Config) { c.Policy = policy })}
			e.DescribeAll(checkpointCache(told, fleet.Layout{}))
			e.Members[0].SetUsage(0.95, 4)
			e.Members[0].SetBypass(bypass)
			e.returnFrom(120_000, misses)
			e.wantTokens("misses under "+policy, want)
		}
	}
}

func TestOnlyHitsFarBeyondTheGPUSizeShowOffloading(t *testing.T) {
	const gpu = 100_000
	e := newOneEngine(t, gpuOnly(gpu))
	e.returnFrom(130_000, hits)
	if got := e.size(); got.Tokens.Value != gpu || got.Kind.Value == fleet.CacheTiers {
		t.Errorf("hits at the edge of the GPU's cache leave %v of the kind %s", got.Tokens, got.Kind.Value)
	}
	e.returnFrom(300_000, hits)
	if got := e.size(); got.Tokens.Value < 300_000 || got.Kind.Value != fleet.CacheTiers {
		t.Errorf("hits far beyond it leave %v of the kind %s", got.Tokens, got.Kind.Value)
	}
}

func TestPeersSizeStaysWithinThePool(t *testing.T) {
	e := newOneEngine(t, checkpointCache(97_814, fleet.Layout{PoolTokens: 108_800}))
	e.SetLearnedCache(e.Members[0].Number, 150_000)
	if got := e.size().Tokens.Value; got != 108_800 {
		t.Errorf("the size is %d", got)
	}
}

func TestFurtherOffloadingMakesTheReportedSizeALowerBound(t *testing.T) {
	const cpu = 100_000
	told := withTier(gpuOnly(20_000), cpu)
	told.HasFurtherTier = true
	e := newOneEngine(t, told)
	e.wantTokens("the first scrape", fleet.AssumedTierFactor*cpu)
	e.returnFrom(120_000, misses)
	for range 4 {
		e.returnFrom(60_000, misses)
	}
	e.wantTokens("misses", 110_000)
}

func TestCheckpointsTakeTheSameShareOfAnOffloadedCache(t *testing.T) {
	gpu := checkpointCache(100_000, fleet.Layout{BlockTokens: 500, PoolTokens: 100_000, CheckpointTokens: chatTokens})
	e := newOneEngine(t, withTier(gpu, 400_000))
	e.Answer(routertest.NewChat(1, routertest.Text(1, 4*chatTokens-2000)).Next(), 0)
	e.wantTokens("a chat as long as its checkpoint", 200_000)
	sessions := e.Fleet.Mirrors.CacheSize(e.Members[0], e.Fleet.Model("m")).Bytes
	if !routertest.Within(float64(sessions), 4*200_000, 0.1) {
		t.Errorf("sessions may take %d bytes", sessions)
	}
}

// vote reports the given number of follow-ups whose previous turn was depth tokens deep in the
// cache.
func (e *oneEngine) vote(times, depth int, isHit bool) {
	for range times {
		e.Fleet.Mirrors.LearnSize(e.Members[0], fleet.Return{Depth: 4 * depth / e.Config.BlockSize, Hit: isHit, FollowUp: true})
	}
}

// send adds the given number of tokens to the mirror, which is the router's model of the cache.
func (e *oneEngine) send(tokens int) {
	e.users++
	e.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(e.users, 4*tokens)))
}

func TestReportedSizeShrinksOnlyOnceTheEngineCanHaveFilledIt(t *testing.T) {
	const told = 400_000
	e := newOneEngine(t, withTier(gpuOnly(50_000), told))
	e.send(300_000)
	e.vote(30, 10_000, true)
	e.vote(5, 200_000, false)
	e.wantTokens("misses in a tier with room", told)
	e.send(100_000)
	e.vote(1, 200_000, false)
	e.wantTokens("a miss in a full tier", 190_000)
}

func TestMissesAtEveryDepthShrinkNothing(t *testing.T) {
	for shallowHits, want := range map[bool]int{true: 115_000, false: 200_000} {
		e := newOneEngine(t, withTier(gpuOnly(50_000), 50_000))
		e.send(200_000)
		e.vote(20, 10_000, shallowHits)
		e.vote(100, 120_000, false)
		e.wantTokens("deep misses", want)
	}
}

func TestDocumentOnAHybridModelShowsASizeOnceItHasACheckpoint(t *testing.T) {
	for questions, want := range map[int]int{1: 400_000, 3: 115_000} {
		e := newOneEngine(t, checkpointCache(400_000, fleet.Layout{BlockTokens: 32}))
		ask := func(document int, cached int64) {
			e.users++
			e.Answer(routertest.Request(cbr.Bootstrap, routertest.Text(-document, 40_000), routertest.Text(e.users, 600)), cached)
		}
		for range 20 {
			ask(0, 9984)
		}
		for document := range 11 {
			for range questions {
				ask(1+document, 0)
			}
		}
		for document := range 11 {
			ask(0, 9984)
			ask(1+document, 0)
		}
		e.wantTokens("misses of documents", want)
	}
}

func TestChatsWithLongAnswersLeaveMoreCheckpoints(t *testing.T) {
	e := newOneEngine(t, checkpointCache(97_814, fleet.Layout{BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632}))
	e.TeachAnswers(1200)
	for user := range 10 {
		messages := []string{routertest.Text(user, 16_000)}
		e.Answer(routertest.Request(cbr.Bootstrap, messages...), -1)
		for range 2 {
			messages = append(messages, routertest.Text(100+user, 4800), routertest.Text(200+user, 800))
			e.Answer(routertest.Request(cbr.FollowUp, messages...), -1)
		}
	}
	const realVLLM = 60_928 // what vLLM 0.36 holds for such chats
	if got := e.size().Tokens.Value; !routertest.Within(float64(got), realVLLM, 0.1) {
		t.Errorf("the size is %d, want about %d", got, realVLLM)
	}
}

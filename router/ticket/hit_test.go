package ticket_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// verdictsOf serves a request. It returns the verdict on the prompt's first bytes, as session
// admission gets it, and the request's cache account.
func (e usedEngine) verdictsOf(req *query.Request, cached, bytes int64) (fleet.Verdict, ticket.Account) {
	e.Clock += time.Second
	booked := e.MustRoute(req)
	account := answer(booked, req.Bytes/4, cached)
	return booked.AsAttempt().JudgeHit(bytes), account
}

// The engine hits only the common system prompt. It computes the six chats 30 times, which is twice
// its cache size, but the chats occupy under a tenth of the cache.
func TestCacheWithRoomIsNeverCalledTooSmall(t *testing.T) {
	const cacheTokens, systemTokens = 1_000_000, 2112
	for name, layout := range map[string]fleet.Layout{"full attention": {BlockTokens: 16}, "checkpoints": {BlockTokens: 1056, Checkpoints: true}} {
		e := usedEngine{routertest.New(t, 1, nil)}
		e.DescribeAll(fleet.Capacity{Tokens: fleet.Count(cacheTokens, fleet.FromEngine), GPUTokens: cacheTokens, Layout: layout})
		for seed := range 6 { // the cache has filled long ago
			e.flood(seed + 1)
		}
		e.Clock += time.Minute
		var chats [6][]string
		for turn := range 30 {
			for i := range chats {
				if turn == 0 {
					chats[i] = []string{routertest.Text(0, 9000), routertest.Text(i+1, 40_000)}
					e.serve(routertest.Request(cbr.Bootstrap, chats[i]...), 12_250, systemTokens)
					continue
				}
				chats[i] = append(chats[i], "an answer", routertest.Text(100*turn+i, 100))
				verdict, account := e.verdictsOf(routertest.Request(cbr.FollowUp, chats[i]...), systemTokens, 49_000)
				if verdict != fleet.HitLost || account.Evicted > 0 || account.Lost < 9000 {
					t.Fatalf("%s, turn %d: admission gets the verdict %d, and the account is %+v", name, turn, verdict, account)
				}
			}
		}
		if got := e.Overload("m"); got.Recomputed > 0 {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}

// The cache holds 100,000 tokens. Each case runs between a chat's first turn and its second, which
// misses.
func TestMissIsAnEvictionIfTheCacheMayHaveFilledSinceTheLastTurn(t *testing.T) {
	other := func(e usedEngine, bytes int, tokens int64) {
		e.serve(routertest.Request(cbr.Bootstrap, routertest.Text(7, bytes)), tokens, 0)
	}
	for name, c := range map[string]struct {
		happen    func(usedEngine)
		isEvicted bool
	}{
		"a small prompt": {func(e usedEngine) { other(e, 40_000, 10_000) }, false},
		"a large prompt": {func(e usedEngine) { other(e, 240_000, 60_000) }, true},
		"a small prompt, with checkpoints": {func(e usedEngine) {
			e.DescribeAll(fleet.Capacity{Tokens: fleet.Count(100_000, fleet.FromConfig), Layout: fleet.Layout{Checkpoints: true}})
			other(e, 40_000, 10_000)
		}, true},
		"running requests": {func(e usedEngine) { e.Members[0].SetUsage(0.95, 0) }, true},
		"long responses": {func(e usedEngine) {
			booked := e.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(7, 4000)))
			booked.ObserveOutput(60_000)
			answer(booked, 1000, 0)
		}, true},
	} {
		e := usedEngine{routertest.New(t, 1, nil)}
		e.DescribeAll(fleet.Capacity{Tokens: fleet.Count(100_000, fleet.FromConfig)})
		chat := routertest.NewChat(1, routertest.Text(1, 20_000))
		e.Answer(chat.Next(), 16)
		c.happen(e)
		if _, got := e.verdictsOf(chat.Next(), 0, 0); got.Missed() < 5000 || got.Evicted > 0 != c.isEvicted {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}

// The block map has only the instructions that all turns share. Their stored histories take 60 % of
// the cache.
func TestStoredHistoriesMayFillTheCache(t *testing.T) {
	e := usedEngine{routertest.New(t, 1, nil)}
	e.DescribeAll(fleet.Capacity{Tokens: fleet.Count(100_000, fleet.FromConfig)})
	turn := func(n int, cached int64) ticket.Account {
		req := routertest.Request(cbr.FollowUp, instructions, routertest.Text(10+n, 2000))
		req.PartialPrompt, req.AddedBytes = true, 2000
		return e.serve(req, 10_500, cached)
	}
	for n := range 6 {
		turn(n, 10_000)
	}
	if got := turn(6, 1200); got.Cause() != ticket.MissEvicted {
		t.Errorf("got %+v", got)
	}
}

// The previous turn had 9,000 tokens, and the cache may have filled since.
func TestAdmissionAndAccountGetTheSameVerdict(t *testing.T) {
	large, drafts, checkpoints := fleet.Layout{BlockTokens: 4000}, fleet.Layout{BlockTokens: 1000, Drafts: true}, fleet.Layout{BlockTokens: 500, Checkpoints: true}
	for name, c := range map[string]struct {
		layout       fleet.Layout
		endsToolLoop bool
		cached       int64
		want         fleet.Verdict
		cause        ticket.MissCause
	}{
		"a short hit":                     {fleet.Layout{BlockTokens: 16}, false, 4000, fleet.HitEvicted, ticket.MissEvicted},
		"less than a large block is lost": {large, false, 8000, fleet.HitKept, ""},
		"a whole large block is lost":     {large, false, 4000, fleet.HitEvicted, ticket.MissEvicted},
		"drafting drops a block":          {drafts, false, 8000, fleet.HitKept, ""},
		"but not three":                   {drafts, false, 6000, fleet.HitEvicted, ticket.MissEvicted},
		"a template rewrites":             {fleet.Layout{BlockTokens: 16}, true, 4000, fleet.HitRewritten, ticket.MissChanged},
		"an earlier checkpoint":           {checkpoints, false, 7000, fleet.HitUnclear, ticket.MissLost},
		"the conversation's checkpoints":  {checkpoints, false, 500, fleet.HitEvicted, ticket.MissEvicted},
	} {
		e := newUsedEngine(t, c.layout)
		first := routertest.Text(1, 36_000)
		e.serve(routertest.Request(cbr.Bootstrap, first), 9000, 0)
		e.serve(routertest.Request(cbr.Bootstrap, routertest.Text(2, 200_000)), 50_000, 0)
		next := routertest.Request(cbr.FollowUp, first, "an answer", routertest.Text(3, 600))
		next.EndsToolLoop = c.endsToolLoop
		if verdict, account := e.verdictsOf(next, c.cached, 36_000); verdict != c.want || account.Cause() != c.cause {
			t.Errorf("%s: got the verdict %d and %+v, want %d and %q", name, verdict, account, c.want, c.cause)
		}
	}
}

// The simulator never calls Account. The instructions are prose, and the records after them have
// twice as many tokens per byte.
func TestDenseTextAfterAHitIsNotOverloadWithoutAnAccount(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{BlockTokens: 16})
	for n := range 40 {
		booked := e.Decoding(routertest.Request(cbr.Bootstrap, routertest.Text(1, 16_400), routertest.Text(100+n, 3000)))
		booked.Observe(3280+1500, min(int64(n), 1)*3280)
		booked.Close()
	}
	if got := e.Overload("m"); got.Recomputed != 0 {
		t.Errorf("got %+v", got)
	}
}

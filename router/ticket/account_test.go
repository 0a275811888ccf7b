package ticket_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// auditedChat has a first turn of 4,100 tokens, an answer of 1,000 and a second question of 500. A
// token has 4 bytes.
type auditedChat struct {
	*routertest.Rig
	messages []string
}

// newAuditedChat returns a chat whose first turn has gone to the first of two backends, which cache
// 20,000 tokens.
func newAuditedChat(t *testing.T) *auditedChat {
	c := &auditedChat{Rig: routertest.New(t, 2, func(c *router.Config) { c.Cost.CrossZone = 1e6 })}
	c.DescribeAll(fleet.Capacity{Tokens: fleet.Count(20_000, fleet.FromConfig), Layout: fleet.Layout{BlockTokens: 1}})
	c.begin(1)
	return c
}

// begin replaces the chat by a new one, and serves its first turn.
func (c *auditedChat) begin(seed int) {
	c.messages = []string{routertest.Text(seed, 16_400), routertest.Text(-seed, 4000), routertest.Text(1000+seed, 2000)}
	if got := c.account(routertest.Request(cbr.Bootstrap, c.messages[0]), 0, 0); got != (ticket.Account{New: 4100, Counted: true}) {
		c.Errorf("the first turn has %+v", got)
	}
}

func (c *auditedChat) followUp() *query.Request {
	return routertest.Request(cbr.FollowUp, c.messages...)
}

// account serves a request on a backend that reports the given number of cached tokens.
func (c *auditedChat) account(req *query.Request, backend int, cached int64) ticket.Account {
	c.Clock += time.Second
	req.Pin = c.Members[backend]
	return answer(c.MustRoute(req), req.Bytes/4, cached)
}

// answer ends a request with the given prompt and cached token counts from the engine.
func answer(ticket *ticket.Ticket, prompt, cached int64) ticket.Account {
	defer ticket.Close()
	ticket.Begin()
	ticket.Observe(prompt, cached)
	return ticket.Account(prompt, cached, 0)
}

// fill lets the first backend compute over half of its cache, so that it may have evicted
// something.
func (c *auditedChat) fill() {
	c.account(routertest.Request(cbr.Bootstrap, routertest.Text(int(c.Clock), 44_000)), 0, 0)
}

func (c *auditedChat) pass(d time.Duration) {
	c.Clock += d
	c.Blocks.RemoveExpired(c.Clock, 1<<20)
}

func TestAccountReportsWhereThePreviousTurnWas(t *testing.T) {
	flood := func(c *auditedChat) { c.account(routertest.Request(cbr.Bootstrap, routertest.Text(9, 200_000)), 0, 0) }
	restart := func(c *auditedChat) { c.Void(c.Members[0]) }
	pause := func(c *auditedChat) { c.pass(time.Hour) }
	drain := func(c *auditedChat) { c.Members[0].SetStanding(fleet.Draining) }
	nothing := func(*auditedChat) {}
	for name, c := range map[string]struct {
		happen  func(*auditedChat)
		backend int
		cached  int64
		want    ticket.Account
		cause   ticket.MissCause
	}{
		"a hit":                        {nothing, 0, 5100, ticket.Account{Cached: 5100, New: 500, Kept: true}, ""},
		"another backend":              {nothing, 1, 0, ticket.Account{Elsewhere: 5100, New: 500}, ticket.MissElsewhere},
		"a miss in a cache with room":  {nothing, 0, 1000, ticket.Account{Cached: 1000, Lost: 4100, New: 500, Kept: true}, ticket.MissLost},
		"an early eviction":            {(*auditedChat).fill, 0, 1000, ticket.Account{Cached: 1000, Evicted: 4100, New: 500, Kept: true}, ticket.MissEvicted},
		"an eviction":                  {flood, 0, 0, ticket.Account{Evicted: 5100, New: 500, Kept: true}, ticket.MissEvicted},
		"an eviction, and a move":      {flood, 1, 0, ticket.Account{Evicted: 5100, New: 500}, ticket.MissEvicted},
		"a hit in an unknown tier":     {flood, 0, 5100, ticket.Account{Cached: 5100, New: 500, Kept: true}, ""},
		"a count that is 4 % short":    {flood, 0, 4900, ticket.Account{Cached: 4900, New: 700, Kept: true}, ""},
		"a restart":                    {restart, 1, 0, ticket.Account{Lost: 5100, New: 500}, ticket.MissLost},
		"a drain":                      {drain, 1, 0, ticket.Account{Lost: 5100, New: 500}, ticket.MissLost},
		"a move after the TTL":         {pause, 1, 0, ticket.Account{Elsewhere: 5100, Forgotten: 5100, New: 500}, ticket.MissElsewhere},
		"a miss at home after the TTL": {func(c *auditedChat) { c.fill(); pause(c) }, 0, 0, ticket.Account{Evicted: 5100, New: 500, Kept: true}, ticket.MissEvicted},
		"a move after the TTL, with caches of unknown size": {
			func(c *auditedChat) { c.DescribeAll(fleet.Capacity{}); pause(c) }, 1, 0, ticket.Account{Elsewhere: 5100, Forgotten: 5100, New: 500}, ticket.MissElsewhere,
		},
	} {
		chat := newAuditedChat(t)
		c.happen(chat)
		c.want.Counted, c.want.FollowUp = true, true
		if got := chat.account(chat.followUp(), c.backend, c.cached); got != c.want || got.Cause() != c.cause {
			t.Errorf("%s: got %+v (%q), want %+v (%q)", name, got, got.Cause(), c.want, c.cause)
		}
	}
}

func TestElsewhereIsBusyOnlyIfTheHolderHadRequests(t *testing.T) {
	computeMuch := func(c *auditedChat) {
		req := routertest.Request(cbr.Bootstrap, routertest.Text(7, 1<<20))
		req.Pin = c.Members[0]
		c.Cleanup(c.MustRoute(req).Close)
	}
	moveAway := func(c *auditedChat) { c.Members[0].SetRemote(true) }
	for busy, happen := range map[int64]func(*auditedChat){5100: computeMuch, 0: moveAway} {
		c := newAuditedChat(t)
		happen(c)
		if got := answer(c.MustRoute(c.followUp()), 5600, 0); got.Elsewhere != 5100 || got.Busy != busy {
			t.Errorf("got %+v, want %d tokens as busy", got, busy)
		}
	}
}

// The mirror, the router's model of a cache, is too small for tiny images and too large for big
// ones. Turns that stay on their backend reveal that.
func TestMissOnAnotherBackendIsClassifiedByTheMirrorsTrackRecord(t *testing.T) {
	flood := func(c *auditedChat) {
		c.account(routertest.Request(cbr.Bootstrap, routertest.Text(int(c.Clock), 200_000)), 0, 0)
	}
	for name, c := range map[string]struct {
		happen       func(*auditedChat)
		cachedAtHome int64
		want         ticket.MissCause
	}{
		"the engine keeps what the mirror drops": {flood, 5100, ticket.MissElsewhere},
		"the engine drops what the mirror keeps": {(*auditedChat).fill, 0, ticket.MissEvicted},
	} {
		chat := newAuditedChat(t)
		c.happen(chat)
		chat.account(chat.followUp(), 0, c.cachedAtHome)
		chat.begin(2)
		c.happen(chat)
		if got := chat.account(chat.followUp(), 1, 0); got.Tokens(c.want) != 5100 || got.Missed() != 5100 {
			t.Errorf("%s: got %+v, want 5100 tokens as %s", name, got, c.want)
		}
	}
}

func TestHitAtTheMirrorsEdgeSaysNothingOfOlderPrompts(t *testing.T) {
	c := newAuditedChat(t)
	c.account(routertest.Request(cbr.Bootstrap, routertest.Text(8, int(c.Config.MirrorShare*80_000)-8000)), 0, 0)
	c.account(c.followUp(), 0, 5100)
	c.begin(2)
	c.account(routertest.Request(cbr.Bootstrap, routertest.Text(9, 200_000)), 0, 0)
	if got := c.account(c.followUp(), 1, 0); got.Evicted != 5100 {
		t.Errorf("got %+v", got)
	}
}

func TestPromptThatIsStillBeingComputedIsNotLost(t *testing.T) {
	c := newAuditedChat(t)
	first := routertest.Request(cbr.Bootstrap, routertest.Text(5, 8000))
	first.Pin = c.Members[0]
	defer c.MustRoute(first).Close()
	if got := c.account(routertest.Request(cbr.Bootstrap, routertest.Text(5, 8000)), 0, 0); got.Missed() != 0 {
		t.Errorf("got %+v", got)
	}
}

func TestAccountWithoutACountHasOnlyTheFollowUp(t *testing.T) {
	c := newAuditedChat(t)
	if got := c.account(c.followUp(), 0, -1); got != (ticket.Account{FollowUp: true, Kept: true}) {
		t.Errorf("got %+v", got)
	}
}

func TestOutputThatEnginesNeverCacheCountsAsNew(t *testing.T) {
	c := newAuditedChat(t)
	if got := c.account(c.followUp(), 0, 4100); got.Missed() != 0 || got.New != 1500 {
		t.Errorf("a hit up to the answer has %+v", got)
	}
	c.begin(2)
	if got := c.account(c.followUp(), 1, 0); got.Elsewhere != 4100 || got.New != 1500 {
		t.Errorf("a move has %+v", got)
	}
}

func TestChangedPromptsAreNewAndNotAMiss(t *testing.T) {
	c := newAuditedChat(t)
	c.account(c.followUp(), 0, 5100)
	c.messages = append(c.messages, "an answer", "a question")
	rewritten := c.followUp()
	rewritten.EndsToolLoop = true
	if got := c.account(rewritten, 0, 2000); got.Cause() != ticket.MissChanged || got.Missed() > 200 || got.Changed < 3400 || got.Changed > got.New {
		t.Errorf("a template's change has %+v", got)
	}

	c.messages[0] = "12:01 " + c.messages[0]
	booked := c.Decoding(c.followUp())
	if got := booked.Account(5606, 0, 4100); got.Cause() != ticket.MissChanged || got.New != 5606 || got.Changed != 5603 {
		t.Errorf("a client's change has %+v", got)
	}
}

// Each case prepares the first of two backends, which have two slots each. A new user's chat then
// misses on the second one.
func TestSharedPrefixIsElsewhereOnlyInAnIdleSlot(t *testing.T) {
	system := routertest.Text(0, 8200)
	serve := func(c *auditedChat, backend int) { c.account(routertest.NewChat(1, system).Next(), backend, 0) }
	serveOther := func(c *auditedChat) { c.account(routertest.NewChat(2, routertest.Text(9, 8192)).Next(), 0, 0) }
	runForeign := func(c *auditedChat) { c.Members[0].SetBypass(1) }
	for name, c := range map[string]struct {
		happen func(*auditedChat)
		want   ticket.MissCause
	}{
		"an idle slot":                   {func(c *auditedChat) { serve(c, 0) }, ticket.MissElsewhere},
		"a busy slot":                    {func(c *auditedChat) { c.Start(routertest.NewChat(1, system).Next(), c.Members[0]) }, ticket.MissEvicted},
		"foreign requests in all slots":  {func(c *auditedChat) { serve(c, 0); c.Members[0].SetBypass(2) }, ticket.MissEvicted},
		"the older slot, which is taken": {func(c *auditedChat) { serve(c, 0); serveOther(c); runForeign(c) }, ticket.MissEvicted},
		"the newer slot, which is left":  {func(c *auditedChat) { serveOther(c); serve(c, 0); runForeign(c) }, ticket.MissElsewhere},
		"the chosen backend had it too":  {func(c *auditedChat) { serve(c, 0); serve(c, 1) }, ticket.MissElsewhere},
		"only the chosen backend had it": {func(c *auditedChat) { serve(c, 1) }, ticket.MissEvicted},
		"a request runs beside its slot": {func(c *auditedChat) { serve(c, 0); c.Start(routertest.NewChat(2, "other").Next(), c.Members[0]) }, ticket.MissElsewhere},
	} {
		chat := &auditedChat{Rig: routertest.New(t, 2, nil)}
		chat.DescribeAll(routertest.SlotCache(2))
		c.happen(chat)
		if got := chat.account(routertest.NewChat(3, system).Next(), 1, 0); got.Tokens(c.want) != 2050 || got.Missed() != 2050 || got.FollowUp {
			t.Errorf("%s: got %+v, want 2050 tokens as %s", name, got, c.want)
		}
	}
}

func TestConversationOnFullSlotsIsElsewhere(t *testing.T) {
	c := &auditedChat{Rig: routertest.New(t, 2, nil)}
	c.DescribeAll(routertest.SlotCache(2))
	c.begin(1)
	c.Members[0].SetBypass(2)
	if got := c.account(c.followUp(), 1, 0); got.Elsewhere != 5100 || got.Evicted != 0 {
		t.Errorf("got %+v", got)
	}
}

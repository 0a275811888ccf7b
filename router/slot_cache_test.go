package router

import (
	"testing"

	"kvca/state/cbr"
)

func slotCache(slots int) Capacity {
	return Capacity{Kind: Sourced[CacheKind]{CacheSlots, FromEngine}, Slots: Count(slots, FromEngine)}
}

func TestConversationsThatOverwriteEachOtherGetAServerEach(t *testing.T) {
	for _, slots := range []int{1, 4} {
		g := newRig(t, 3, nil)
		g.describeAll(slotCache(slots))
		system := text(0, 20_000)
		chats := []*chat{newChat(1, system), newChat(2, system), newChat(3, system)}
		users := map[*Backend]*chat{}
		for turn := range 8 {
			for _, c := range chats {
				b := g.answer(c.next(), -1)
				if turn > 2 && users[b] != c {
					t.Fatalf("%d slots, turn %d: user %d overwrites another on %s", slots, turn, c.user, b.ID)
				}
				users[b] = c
			}
		}
	}
}

func TestOverwrittenConversationStaysWhenItsNameChanges(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(slotCache(1))
	var chats []*chat
	for user := range 16 {
		chats = append(chats, newChat(user+1, "system"))
	}
	homes := map[*chat]*Backend{}
	for turn := range 4 {
		for _, c := range chats {
			req := c.next()
			if turn == 3 { // as when an unnamed conversation has become long enough for a name of its own
				req.Conversation++
			}
			b := g.answer(req, -1)
			if turn == 3 && b != homes[c] {
				t.Errorf("user %d moved to %s", c.user, b.ID)
			}
			homes[c] = b
		}
	}
}

func TestQuestionsAboutOneDocumentStayInItsSlot(t *testing.T) {
	g := newRig(t, 3, nil)
	g.describeAll(slotCache(1))
	document := text(0, 100_000)
	holder := g.answer(newChat(1, document).next(), -1)
	for user := 2; user < 10; user++ {
		if b := g.answer(newChat(user, document).next(), -1); b != holder {
			t.Fatalf("question %d went to %s", user, b.ID)
		}
	}
}

func TestAnswersTellWhetherOverwrittenPromptsSurvive(t *testing.T) {
	for _, saved := range []bool{false, true} {
		g := newRig(t, 2, nil)
		g.describeAll(slotCache(1))
		g.members[1].SetStanding(Unhealthy)
		chats := []*chat{newChat(1, "system"), newChat(2, "system")}
		for turn := range 10 {
			req := chats[turn%2].next()
			cached := int64(1)
			if saved {
				cached = (req.Bytes - 2000) / 4
			}
			g.answer(req, cached)
		}
		g.members[1].SetStanding(Available)
		if stays := g.answer(chats[0].next(), -1) == g.members[0]; stays != saved {
			t.Errorf("saved is %v, stays is %v", saved, stays)
		}
	}
}

func TestPrefixInABusySlotIsNoHit(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(slotCache(4))
	ask := func(n int) *Request { return request(cbr.Bootstrap, text(0, 20_000), text(n, 100)) }
	g.serve(ask(1))
	first := g.route(ask(2))
	defer first.Close()
	if second := g.serve(ask(3)); second == first.Backend.ID {
		t.Errorf("both went to %s", second)
	}
}

func TestSharedContextIsNotOverfilled(t *testing.T) {
	for tokens, wantMove := range map[int]bool{4096: true, 8192: false} {
		g := newRig(t, 2, nil)
		capacity := slotCache(4)
		capacity.SharedContext = Count(tokens, FromDefault)
		g.describeAll(capacity)
		c := newChat(1, text(0, 4000))
		other := request(cbr.Bootstrap, text(9, 10_000))
		other.Pin = g.answer(c.next(), -1)
		running := g.route(other)
		running.Begin()
		if moved := g.answer(c.next(), -1) != other.Pin; moved != wantMove {
			t.Errorf("in a context of %d, moved is %v", tokens, moved)
		}
		running.Close()
	}
}

func TestEndedRequestLeavesTheSharedContext(t *testing.T) {
	g := newRig(t, 2, nil)
	capacity := slotCache(4)
	capacity.SharedContext = Count(8192, FromDefault)
	g.describeAll(capacity)
	c := newChat(1, text(0, 4000))
	home := g.answer(c.next(), -1)
	ended := request(cbr.Bootstrap, text(8, 30_000))
	ended.Pin = home
	g.serve(ended)
	other := request(cbr.Bootstrap, text(9, 10_000))
	other.Pin = home
	running := g.route(other)
	defer running.Close()
	running.Begin()
	if g.answer(c.next(), -1) != home {
		t.Error("the conversation left a context that has room for it")
	}
}

func TestModelIsLoadedOnlyWhenThatPaysOff(t *testing.T) {
	for name, c := range map[string]struct {
		loaded     []string
		noAutoload bool
		queue      int64
		wantLoad   bool
	}{
		"no queue":                 {},
		"a lasting queue":          {queue: 2, wantLoad: true},
		"it would unload another":  {loaded: []string{"other"}, queue: 2},
		"a queue longer than that": {loaded: []string{"other"}, queue: 100, wantLoad: true},
		"it would fail":            {noAutoload: true, queue: 100},
	} {
		g := newRig(t, 2, nil)
		capacity := slotCache(1)
		g.members[0].Describe(capacity)
		g.members[0].SetBypass(c.queue)
		capacity.Loaded = Sourced[[]string]{c.loaded, FromEngine}
		capacity.NoAutoload = c.noAutoload
		g.members[1].Describe(capacity)
		loads := false
		for user := range 10 {
			loads = loads || g.serve(newChat(user, "system").next()) == "b"
		}
		if loads != c.wantLoad || g.members[1].hasLoaded("m") != loads {
			t.Errorf("%s: loads is %v", name, loads)
		}
	}
}

func TestOverwrittenPrefixIsNoHitUnlessTheEngineSavesPrompts(t *testing.T) {
	for _, saves := range []bool{false, true} {
		g := newRig(t, 1, nil)
		capacity := slotCache(2)
		capacity.SavesSlots = saves
		g.describeAll(capacity)
		ask := func(document, n int) *Request {
			return request(cbr.Bootstrap, text(document, 20_000), text(100+n, 100))
		}
		for n, document := range []int{0, 1, 0, 2} { // the last takes the slot of 1
			g.serve(ask(document, n))
		}
		for document, want := range []bool{true, saves, true} {
			if d, _ := g.Explain(ask(document, 9), g.members); (d.Reason == ReasonHit) != want {
				t.Errorf("saves is %v: document %d has the reason %s", saves, document, d.Reason)
			}
		}
	}
}

func TestPrefixInABusySlotIsNoHitWhateverCameSince(t *testing.T) {
	g := newRig(t, 1, nil)
	g.describeAll(slotCache(4))
	g.start(request(cbr.Bootstrap, text(0, 20_000), text(1, 100)), nil)
	g.serve(request(cbr.Bootstrap, text(2, 20_000)))
	if d, _ := g.Explain(request(cbr.Bootstrap, text(0, 20_000), text(3, 100)), g.members); d.Reason != ReasonMiss {
		t.Errorf("the reason is %s", d.Reason)
	}
}

func TestRequestOfAnotherNodeIsNotTakenToOccupyEveryPrefix(t *testing.T) {
	g := newRig(t, 1, nil)
	g.describeAll(slotCache(8))
	for document := range 6 {
		g.serve(request(cbr.Bootstrap, text(document, 20_000), text(100, 100)))
	}
	g.members[0].SetBypass(1)
	if d, _ := g.Explain(request(cbr.Bootstrap, text(0, 20_000), text(101, 100)), g.members); d.Reason != ReasonHit {
		t.Errorf("the reason is %s", d.Reason)
	}
}

func TestRequestThatWaitedForASlotOverwritesIt(t *testing.T) {
	g := newRig(t, 1, nil)
	g.describeAll(slotCache(1))
	first := g.start(request(cbr.Bootstrap, text(0, 20_000)), nil)
	second := g.route(request(cbr.Bootstrap, text(1, 20_000)))
	first.Close()
	second.Begin()
	second.Close()
	for document, want := range []Reason{ReasonMiss, ReasonHit} {
		if d, _ := g.Explain(request(cbr.Bootstrap, text(document, 20_000), "and?"), g.members); d.Reason != want {
			t.Errorf("document %d has the reason %s, want %s", document, d.Reason, want)
		}
	}
}

func TestFollowUpFindsItsSlotBeforeTheLastTurnIsClosed(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(slotCache(4))
	c := newChat(1, text(0, 20_000))
	last := g.start(c.next(), nil)
	if at := g.answer(c.next(), -1); at != last.Backend {
		t.Errorf("it left %s for %s", last.Backend.ID, at.ID)
	}
}

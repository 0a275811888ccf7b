package router

import (
	"strconv"
	"testing"
	"time"

	"kvca/internal/room"
)

func TestCounterEndsAnUnseenPrefillAheadOfItsTimer(t *testing.T) {
	g := newAutoRig(t, 1)
	b, req := g.members[0], ofRank(room.Last, text(1, 60_000))
	g.LearnRoom(b, EngineMetrics{Known: true})
	req.Unstreamed = true
	defer g.route(req).Close()
	for _, tokens := range []float64{0, 15_000} {
		g.clock += 200 * time.Millisecond
		g.LearnRoom(b, EngineMetrics{Known: true, Running: 1, CountsPrefill: true, ComputedTokens: tokens})
		if o := g.ledger.Occupancy(0); (o.Novel+o.PendingSequences == 0) != (tokens > 0) {
			t.Errorf("after %v tokens: %+v", tokens, o)
		}
	}
}

func TestLateChatHoldsTheBatchBackOnAnEngineWithoutMetrics(t *testing.T) {
	g := newAutoRig(t, 1)
	hasRoom := func() bool {
		g.clock += time.Second
		g.learnFromAnswers(true)
		return g.RoomForNeed(&Request{}, g.members, room.Need{Rank: room.Last}) > 0
	}
	chat := g.route(ofRank(room.First, "a"))
	defer chat.Close()
	if hasRoom() {
		t.Error("the batch has room beside a late chat")
	}
	chat.Begin()
	if !hasRoom() {
		t.Error("the batch has no room after the chat's first token")
	}
	defer g.route(ofRank(room.First, "b")).Close()
	if !hasRoom() {
		t.Error("a chat is late after the time of the engine's quickest")
	}
}

func TestTenantsAndPrioritiesHaveTheirOwnAnswerLengths(t *testing.T) {
	g := newAutoRig(t, 1)
	of := func(tenant string, rank room.Priority) *Request {
		req := ofRank(rank, "a")
		req.Tenant = tenant
		return req
	}
	ticket := g.decoding(of("a", room.Equal))
	ticket.ObserveOutput(10)
	ticket.Close()
	for req, want := range map[*Request]int64{of("a", room.Equal): 40, of("b", room.Equal): 1200, of("a", room.Last): 1200} {
		if got := g.Estimate(req, g.members).Least.Answer; got != want {
			t.Errorf("%s at rank %d: %d bytes, want %d", req.Tenant, req.Rank, got, want)
		}
	}
}

func TestHistoriesAreBoundedAndSwept(t *testing.T) {
	var h histories
	for i := range maxHistories + 10 {
		h.end(h.begin(nil, &Request{Tenant: strconv.Itoa(i)}, 0), room.Outcome{}, 0)
	}
	full := len(h.byKind)
	h.begin(nil, &Request{}, time.Hour)
	if full != maxHistories || len(h.byKind) != 1 {
		t.Errorf("%d histories, and %d after an hour", full, len(h.byKind))
	}
}

func TestQuestionFollowsItsDocumentWhileThatIsComputed(t *testing.T) {
	g := newAutoRig(t, 2)
	first := g.route(ofRank(room.Last, text(1, 60_000)+text(2, 500)))
	defer first.Close()
	if got := g.serve(ofRank(room.Last, text(1, 60_000)+text(3, 500))); got != first.Backend.ID {
		t.Errorf("it went to %s, want %s", got, first.Backend.ID)
	}
}

func TestChoicesUseTheRemaindersOfSeveralEngines(t *testing.T) {
	g := newAutoRig(t, 2)
	for _, b := range g.members {
		b.Describe(Capacity{Slots: Count(4, FromEngine)})
	}
	req := ofRank(room.Last, "a")
	req.Sequences = 2
	for range 3 {
		g.decoding(req)
	}
	if g.fullError(t, req) == nil {
		t.Error("the batch has taken the last two slots")
	}
}

func TestNewPromptAvoidsARankThatComputesOne(t *testing.T) {
	g := newAutoRig(t, 1)
	g.members[0].SetRanks(0, []int64{0, 8})
	for want := range 2 {
		req := ofRank(room.Last, text(want, 4000))
		ticket := g.route(req)
		defer ticket.Close()
		if rank, _ := ticket.ChooseRank(req); rank.Local != want {
			t.Errorf("prompt %d has rank %d", want, rank.Local)
		}
	}
}

func TestMetricsThatStandStillBesideAnswersAreIgnored(t *testing.T) {
	g := newAutoRig(t, 1)
	b := g.members[0]
	b.SetUsage(0.99, 1)
	g.decoding(ofRank(room.Last, text(1, 10_000)))
	usedAfter := func(tokens float64, answers bool) float64 {
		for range 90 {
			g.clock += time.Second
			if answers {
				g.serve(&Request{Model: "m"})
			}
			g.LearnRoom(b, EngineMetrics{Known: true, Running: 1, CountsPrefill: true, ComputedTokens: tokens})
			g.learnFromAnswers(true)
		}
		return *g.RoomStatus(b, room.Last).Memory
	}
	if silent, stuck, moving := usedAfter(0, false), usedAfter(0, true), usedAfter(1, true); silent < 0.9 || stuck > 0.2 || moving < 0.9 {
		t.Errorf("the memory in use is %v without answers, %v beside them, and %v once the counter moves", silent, stuck, moving)
	}
}

func TestUnusuallyLongAnswerIsLateOnlyBriefly(t *testing.T) {
	g := newAutoRig(t, 1)
	req := ofRank(room.Last, "a")
	req.Unstreamed = true
	defer g.route(req).Close() // it keeps the answers from being known
	short := g.decoding(req)
	short.ObserveOutput(2)
	short.Close()
	defer g.route(req).Close()
	for _, want := range []int64{1, 0} {
		g.clock += 3 * time.Second
		g.learnFromAnswers(false)
		if late := g.ledger.Occupancy(0).LateRequests; late != want {
			t.Errorf("%d are late after %v", late, g.clock)
		}
	}
}

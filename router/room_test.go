package router

import (
	"testing"
	"time"

	"kvca/internal/pace"
	"kvca/internal/room"
	"kvca/router/internal/estimate"
	"kvca/state/ledger"
)

// newAutoRig has backends with 100 kB of memory.
func newAutoRig(t *testing.T, backends int) *rig {
	g := newRig(t, backends, nil)
	g.SetMaxActive(AutoMaxActive)
	for _, b := range g.members {
		b.Describe(Capacity{GPUTokens: 25_000})
	}
	return g
}

func ofRank(rank room.Priority, prompt string) *Request {
	req := needingSlot(prompt)
	req.Rank = rank
	req.MaxOutputTokens = 300
	return req
}

// decoding starts a request that runs until the test ends.
func (g *rig) decoding(req *Request) *Ticket {
	g.Helper()
	t := g.route(req)
	t.Begin()
	g.Cleanup(t.Close)
	return t
}

func TestAutoCountsASharedPrefixOnceUntilItsLastRequestEnds(t *testing.T) {
	g := newAutoRig(t, 1)
	var tickets []*Ticket
	for i := range 10 {
		tickets = append(tickets, g.decoding(ofRank(room.Last, text(0, 50_000)+text(i+1, 1000))))
	}
	if first, last := tickets[0].Units(), tickets[9].Units(); first != last || last < 600 || last > 750 {
		t.Errorf("the first request pays %d units, and the tenth %d, want a question and a tenth of the document", first, last)
	}
	if begun, grown := tickets[0].UnitsAt(1), tickets[0].UnitsAt(10_000); begun != tickets[0].UnitsAt(500) || grown < begun+900 {
		t.Errorf("a request pays %d units at its first token, and %d after 10 kB", begun, grown)
	}
	for i, ticket := range tickets {
		if g.fullError(t, ofRank(room.Last, text(99, 40_000))) == nil {
			t.Fatalf("another document has room after %d ends", i)
		}
		ticket.Close()
	}
	left := g.ledger.Occupancy(0)
	left.Work.ByPriority[pace.Level(room.Last)].Prefill = 0 // a total
	if left != (ledger.Occupancy{}) {
		t.Errorf("%+v is left", left)
	}
}

func TestAutoTimesThePrefillOfUnstreamedAnswers(t *testing.T) {
	g := newAutoRig(t, 1)
	req := ofRank(room.Last, text(1, 40_000)) // one second at the assumed speed
	req.Unstreamed = true
	defer g.route(req).Close()
	for _, want := range []bool{false, true} {
		g.clock += 600 * time.Millisecond
		if free := g.RoomForNeed(&Request{}, g.members, room.Need{Rank: room.Last}); (free > 0) != want {
			t.Errorf("after %v there is room for %d", g.clock, free)
		}
	}
}

func TestEqualRequestsGetEqualPrefillWhileTheSpeedIsLearned(t *testing.T) {
	g := newAutoRig(t, 1)
	g.serve(needingSlot("a"))
	before := g.Estimate(needingSlot(text(1, 40_000)), g.members).Prefill
	g.models.get("m").AddPrefill(estimate.PrefillSample{Bytes: 40_000, OwnBytes: 40_000, Seconds: 0.1})
	if after := g.Estimate(needingSlot(text(2, 40_000)), g.members).Prefill; after != before || after == 0 {
		t.Errorf("%v at first, and then %v", before, after)
	}
}

func TestAutoFollowsTheGauge(t *testing.T) {
	g := newAutoRig(t, 1)
	b := g.members[0]
	b.SetUsage(0.85, 3)
	b.SetBypass(3)
	g.CorrectRoom(b, 0)
	if g.fullError(t, ofRank(room.Last, text(1, 90_000))) != nil {
		t.Error("foreign requests shut the gateway out")
	}
	g.decoding(ofRank(room.Last, text(2, 30_000)))
	if g.fullError(t, ofRank(room.Last, text(3, 10_000))) == nil || g.fullError(t, ofRank(room.First, "b")) != nil {
		t.Error("want room only for the first class beside foreign requests")
	}
	if s := g.RoomStatus(b, room.Last); s.Limit != "memory" || !s.Full || *s.Memory != 1.15 {
		t.Errorf("status is %+v", s)
	}
}

func TestAutoQueuesACachedPromptInItsEngineOnlyWhileAnotherHasRoom(t *testing.T) {
	g := newAutoRig(t, 2)
	home := g.decoding(needingSlot(text(1, 110_000))).Backend
	cached := needingSlot(text(1, 110_000) + text(2, 1000))
	cached.OthersWait = true
	if got := g.serve(cached); got != home.ID {
		t.Errorf("it went to %s, want %s", got, home.ID)
	}
	g.decoding(needingSlot(text(3, 110_000)))
	if g.fullError(t, cached) == nil {
		t.Error("it was booked in a full fleet")
	}
}

func TestSequencesCountInputsUntilTheirRequestEnds(t *testing.T) {
	g := newRig(t, 1, nil)
	ticket := g.route(&Request{Model: "m", Sequences: 64})
	during := g.Sequences(g.members[0])
	ticket.Close()
	if after := g.Sequences(g.members[0]); during != 64 || after != 0 {
		t.Errorf("%d sequences and then %d, want 64 and 0", during, after)
	}
}

func TestSilentPeersRequestsKeepTheirSlotsWhereMetricsShowThem(t *testing.T) {
	for running, want := range map[int64]int{3: 1, 0: 4} {
		g := newRig(t, 1, nil)
		g.ledger.SetPeerLoad(1, 0, ledger.Load{Active: 3})
		g.members[0].SetQueue(running, 0)
		g.ledger.Drop(1)
		if got := g.Room(g.members, 4); got != want {
			t.Errorf("with %d running in the metrics, %d slots are free, want %d", running, got, want)
		}
	}
}

// afterQuestions makes each document a shared prefix, behind one system prompt of 10 kB, and returns their questions.
func (g *rig) afterQuestions(documents int) (question func(document, number int) *Request) {
	question = func(document, number int) *Request {
		return ofRank(room.Last, text(0, 10_000)+text(document+1, 20_000)+text(100*document+number+100, 1000))
	}
	for document := range documents {
		for number := range sharedFan {
			g.serve(question(document, 50+number))
		}
	}
	return question
}

// copyMemoryToPeer makes a peer report what this node has on the first backend.
func (g *rig) copyMemoryToPeer(peer ledger.Holder) {
	g.ledger.Changes(nil)
	g.ledger.SetPeerMemory(peer, 0, g.ledger.SentMemory(0))
}

func TestAutoCountsAPrefixOnceOverAllNodes(t *testing.T) {
	g := newAutoRig(t, 1)
	question := g.afterQuestions(2)
	g.decoding(question(0, 0))
	g.decoding(question(1, 0))
	alone := g.ledger.Occupancy(0).Prompts
	g.copyMemoryToPeer(1)
	g.copyMemoryToPeer(2)
	if added := g.ledger.Occupancy(0).Prompts - alone; added < 4000 || added > 6000 {
		t.Errorf("the peers add %d bytes, want those of their four questions", added)
	}
	if shared := g.readRoom(g.members[0]).Shared; shared < 49_000 || shared > 50_000 {
		t.Errorf("%d bytes are shared, want the system prompt and both documents", shared)
	}
	g.ledger.Drop(1)
	g.ledger.ClearPeerLoads(2)
	if left := g.ledger.Occupancy(0).Prompts; left != alone {
		t.Errorf("%d bytes are left without the peers, want %d", left, alone)
	}
}

func TestPrefixThatAPeerRunsNeedsNoRoomAndCostsHalf(t *testing.T) {
	g := newAutoRig(t, 1)
	question := g.afterQuestions(1)
	first := g.decoding(question(0, 0))
	alone := first.Units()
	g.copyMemoryToPeer(1)
	first.Close()
	if e := g.Estimate(question(0, 1), g.members); e.Least.Prompt > 2000 {
		t.Errorf("the estimate is %+v, want the need of a question", e)
	}
	if share := float64(g.decoding(question(0, 1)).Units()) / float64(alone); share < 0.5 || share > 0.6 {
		t.Errorf("it pays %.2f of the price without a peer", share)
	}
}

func TestQuestionWaitsForTheEngineThatRunsItsDocument(t *testing.T) {
	g := newAutoRig(t, 2)
	home := g.decoding(needingSlot(text(1, 95_000))).Backend
	g.decoding(needingSlot(text(2, 50_000)))
	for document, want := range map[int]*Backend{1: home, 3: nil} {
		question := ofRank(room.Last, text(document, 95_000)+text(9, 1000))
		question.MayWait = true
		if full := g.fullError(t, question); full == nil || full.Backend != want {
			t.Errorf("document %d: got %v", document, full)
		}
	}
}

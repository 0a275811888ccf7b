package pace

import (
	"math"
	"testing"
	"time"

	"kvca/router/queue/room"
	"kvca/state/ledger"
)

func TestWorkOnOneRankLimitsTheOthersUntilItLeaves(t *testing.T) {
	const otherKey = 7
	r := newRig(0)
	r.prompt = 0
	r.run(time.Minute)
	var other ledger.Work
	other.ByPriority[2].Prefill = 1 << 30 // a total from before the rank joins
	if limit := r.Limit(otherKey, &r.engine, &other, r.now); limit.Prefill <= 0 || limit.Sequences <= 0 {
		t.Fatalf("a rank that joins has the limit %+v, want some room", limit)
	}
	other.ByPriority[2].Prefill += trueSpeed
	other.ByPriority[2].Sequences = 1000
	if there, here := r.Limit(otherKey, &r.engine, &other, r.now), r.pacing(); there != here || here.Prefill >= 0 || here.Sequences >= 0 {
		t.Errorf("the busy rank has the limit %+v and the stream's %+v, want no room on either", there, here)
	}
	r.Remove(otherKey)
	if limit := r.pacing(); limit.Sequences <= 0 {
		t.Errorf("the limit is %+v after the busy rank has left", limit)
	}
}

func TestRanksTakeOneReadingPerRoundAsRanksLeave(t *testing.T) {
	r := newRig(0)
	readings := 0
	for _, key := range []uint64{1, 2, 3, 1, 2, 3, 2, 3, 2, 3} {
		r.now += time.Second / 3
		r.Limit(key, &r.engine, &r.work, r.now)
		r.Read(key)
		if r.lastRead.at == r.now {
			readings++
		}
	}
	if readings != 3 {
		t.Errorf("three whole rounds gave %d readings", readings)
	}
}

func TestShortChatsFillAHybridByTheirStates(t *testing.T) {
	// Ten chats of 300 bytes run together with ten prompts of 2,700 bytes. Each sequence has a
	// state of 3,000 bytes.
	e := engineOf(&room.Engine{Memory: 100_000, Overhead: 3000, Prompts: 90_000, Sequences: 20})
	if got := e.fillOf(0.1, 0.5, 30_000); math.Abs(got-0.33) > 0.001 {
		t.Errorf("the chats fill %.3f of the memory, want 0.33", got)
	}
}

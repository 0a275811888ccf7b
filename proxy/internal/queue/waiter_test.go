package queue

import (
	"testing"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/state/queuemsg"
)

func TestSchedulerLearnsTheLengthOfAPeersPrompt(t *testing.T) {
	want := room.Need{Prompt: 20_000, Length: 5000, Prefill: 900, Rank: room.Equal}
	e := entry{Waiter: Waiter{Need: want, Demand: &admission.Demand{Need: want}}}
	if got := waiterOf(e.waitMessage(time.Now()), time.Now()).Demand.Need; got != want {
		t.Errorf("the scheduler has %+v, want %+v", got, want)
	}
}

func TestPromptOfAnEarlierReleaseIsAsLongAsItsDemandProves(t *testing.T) {
	home := []queuemsg.Home{{Key: 1, Prefill: 100}}
	for name, c := range map[string]struct {
		demand *queuemsg.Demand
		want   room.Length
	}{
		"no demand":               {nil, 700},
		"a short new prompt":      {&queuemsg.Demand{Prompt: 20_000, Prefill: 900}, 900},
		"a turn with a home":      {&queuemsg.Demand{Prompt: 20_000, Prefill: 5000, Homes: home}, 5000},
		"a prefix on all engines": {&queuemsg.Demand{Prompt: 20_000, Prefill: 900, Prefixes: []queuemsg.Prefix{{Bytes: 8000}, {Bytes: 512}}}, 8900},
		"a prefix on its home":    {&queuemsg.Demand{Prompt: 20_000, Prefill: 8100, Homes: home, Prefixes: []queuemsg.Prefix{{Bytes: 8000}}}, 8100},
	} {
		m := queuemsg.Message{Op: queuemsg.Wait, Need: queuemsg.Need{Prompt: 20_000, Prefill: 700}, Demand: c.demand}
		if got := waiterOf(&m, time.Now()).Demand.Need.Length; got != c.want {
			t.Errorf("%s: the length is %d, want %d", name, got, c.want)
		}
	}
}

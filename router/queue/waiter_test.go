package queue

import (
	"testing"
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/room"
)

func TestSchedulerLearnsTheLengthOfAPeersPrompt(t *testing.T) {
	want := room.Need{Prompt: 20_000, Length: 5000, Prefill: 900, Priority: room.Equal}
	e := entry{Waiter: Waiter{Need: want, Demand: &admission.Demand{Need: want}}}
	if got := waiterOf(e.waitMessage(time.Now()), time.Now()).Demand.Need; got != want {
		t.Errorf("the scheduler has %+v, want %+v", got, want)
	}
}

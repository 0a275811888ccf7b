package trace

import (
	"reflect"
	"testing"
	"time"
)

func TestMixedHasEachKindOfClient(t *testing.T) {
	o := MixedOptions{
		Seed: 1, ChatsPerMinute: 1, CodersPerMinute: 1, AgentsPerMinute: 1, Duration: 5 * time.Minute,
		BatchAgents: 2, BatchTurns: 5, BatchAnswerTokens: 100, QuestionWorkers: 2, Questions: 3,
	}
	got := Mixed(o)
	sound(t, got)
	requests := map[string]int{}
	for _, s := range got.Sessions {
		for _, r := range s.Requests {
			requests[r.Client]++
			isNamed := r.Client != ChatClient && r.Client != QuestionClient
			if (r.Agent != 0) != isNamed || (r.Parent != 0) != (r.Client == SubAgentClient) || r.Client == QuestionClient && r.FollowUp {
				t.Fatalf("a request of %q has the name %d and the parent %d, follow-up %v", r.Client, r.Agent, r.Parent, r.FollowUp)
			}
		}
	}
	if len(requests) != 6 || requests[QuestionClient] != 6 {
		t.Errorf("got the requests %v, want six kinds and six questions", requests)
	}
	if !reflect.DeepEqual(got, Mixed(o)) {
		t.Error("two traces of one seed differ")
	}
}

package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	cudaError  = answers(500, "application/json", `{"error":"CUDA error"}`)
	twoTenants = with(func(c *rigConfig) { c.Tenants = people{"one": {Name: "one"}, "two": {Name: "two"}} })
)

// askInTurn sends n different chats, ten a second, from each of the tenants in turn. It counts the 500s.
func (f *virtualFleet) askInTurn(n int, tenants ...string) (failed int) {
	for i := range n {
		if f.ask(chatPath, chat(long(i, 600)), "Authorization", tenants[i%len(tenants)]).status == 500 {
			failed++
		}
		time.Sleep(100 * time.Millisecond)
	}
	return failed
}

func TestFailingEnginesGiveWayToTheFallbackAndReturn(t *testing.T) {
	longtest.SkipIfShort(t)
	checkFailingEnginesGiveWay(t, [][]string{{"a", "b"}}, [][]string{{"one", "two"}})
}

func TestStudyFailingEnginesGiveWayToTheFallbackAndReturn(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkFailingEnginesGiveWay(t, [][]string{{"a"}, {"a", "b"}}, [][]string{{"one"}, {"one", "two"}})
}

func checkFailingEnginesGiveWay(t *testing.T, fleets, tenantSets [][]string) {
	for _, ids := range fleets {
		for _, tenants := range tenantSets {
			atBothDoors(t, fmt.Sprint(ids, tenants), func(f *virtualFleet) {
				f.addListing("spare", `{"id":"small"}`, chatAnswer)
				var engines []*virtualEngine
				for _, id := range ids {
					engines = append(engines, f.add(id, cudaError))
				}
				if failed := f.askInTurn(200, tenants...); failed < 5 || failed > 25 {
					f.Errorf("%d of 200 requests failed, want the first ones and the trials", failed)
				}
				for _, id := range ids {
					if s := f.pool.Get(id).Status(); s.Reason != "failing" && s.Breaker == "closed" {
						f.Errorf("the status of %s shows nothing: %+v", id, s)
					}
				}
				for _, e := range engines {
					e.answer(chatAnswer)
				}
				f.askInTurn(90, tenants...)
				if r := f.ask(chatPath, chat("hi"), "Authorization", "one"); r.status != 200 || r.backend == "spare" {
					f.Errorf("%v, want the model's own answer", r)
				}
			}, withQueue(4), withFallback, twoTenants)
		}
	}
}

func TestFailingEngineIsShownAndKeepsItsRequestsWithoutAFallback(t *testing.T) {
	atBothDoors(t, "alone", func(f *virtualFleet) {
		var load peakCounter
		e := f.add("a", load.answers(cudaError))
		for _, done := range f.beginMany(12, "m") {
			f.want(<-done, 500, "CUDA")
		}
		s, warnings := f.pool.Get("a").Status(), strings.Count(f.log.String(), "backend=a reason=failing")
		if s.Reason != "failing" || s.LastError == "" || warnings != 1 || f.backendMetric("kvca_backend_problem", "failing") != 1 || load.peak() != 2 {
			f.Errorf("%d warnings, %d requests at once, and the status %+v", warnings, load.peak(), s)
		}
		e.answer(chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200)
		f.wantReason("")
	}, withQueue(2))
}

func TestWaitersLeaveAFailingEngine(t *testing.T) {
	atBothDoors(t, "queue", func(f *virtualFleet) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", delayed(answerTime, cudaError))
		for _, done := range f.beginMany(12, "m")[3:] {
			f.want(<-done, 200, "fine")
		}
	}, withQueue(1), withFallback)
}

func TestOneClientsFailuresSendOnlyThatClientToTheFallback(t *testing.T) {
	for _, servedBefore := range []int{0, 1} {
		atBothDoors(t, fmt.Sprint("the other had ", servedBefore, " answers"), func(f *virtualFleet) {
			f.addListing("spare", `{"id":"small"}`, chatAnswer)
			e := f.add("a", chatAnswer)
			f.askInTurn(servedBefore, "two")
			e.answer(cudaError)
			f.askInTurn(3, "one")
			e.answer(chatAnswer)
			for _, c := range [][2]string{{"one", "spare"}, {"two", "a"}} {
				if r := f.ask(chatPath, chat("hi"), "Authorization", c[0]); r.backend != c[1] {
					f.Errorf("%s got %v, want the answer of %s", c[0], r, c[1])
				}
			}
		}, withFallback, twoTenants)
	}
}

func TestClientThatFailedLastDoesNotTakeEveryTrial(t *testing.T) {
	atBothDoors(t, "two clients", func(f *virtualFleet) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		e := f.add("a", cudaError)
		f.askInTurn(3, "one", "two")
		f.askInTurn(12, "one")
		e.answer(chatAnswer)
		if r := f.ask(chatPath, chat("hi"), "Authorization", "two"); r.backend != "a" {
			f.Errorf("%v, want the model's own answer", r)
		}
	}, withFallback, twoTenants)
}

func TestPromptThatAlwaysFailsCausesNoFallback(t *testing.T) {
	atBothDoors(t, "one prompt", func(f *virtualFleet) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", cudaError)
		for range 10 {
			f.want(f.ask(chatPath, chat("hi")), 500)
		}
		f.wantReason("")
	}, withFallback)
}

func TestFailingFallbackComesBeforeALastResort(t *testing.T) {
	longtest.SkipIfShort(t)
	atBothDoors(t, "asleep", func(f *virtualFleet) {
		spare := f.addListing("spare", `{"id":"small"}`, cudaError)
		backendStates["asleep"].enter(f, f.start("a", chatAnswer))
		f.askInTurn(10, "one")
		if spare.served.Load() < 10 {
			f.Errorf("%d requests went to the engine that sleeps", 10-spare.served.Load())
		}
	}, withFallback, twoTenants)
}

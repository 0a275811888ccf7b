package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/tenant"
)

func withShare(percent float64) rigOption {
	return with(func(c *rigConfig) { c.GroupShares = map[string]float64{"next": percent} })
}

func (f *virtualFleet) setShare(percent float64) {
	cfg := f.proxy.config().Config
	cfg.GroupShares = map[string]float64{"next": percent}
	f.must(f.proxy.Reconfigure(cfg))
}

// addTrial adds the engine "old", and "new" in the group next.
func (f *virtualFleet) addTrial(answer http.HandlerFunc) (old, next *virtualEngine) {
	old = f.add("old", answer)
	next = f.start("new", answer)
	f.register(backend.Config{ID: "new", Group: "next"})
	return old, next
}

func TestConversationsStayInTheirGroup(t *testing.T) {
	longtest.SkipIfShort(t)
	checkConversationsStay(t, 20, 1, 19)
}

func TestStudyConversationsStayInTheirGroup(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkConversationsStay(t, 100, 15, 45)
}

// checkConversationsStay wants between least and most of the conversations in a group with a share of 30 %.
func checkConversationsStay(t *testing.T, conversations, least, most int) {
	system := long(-1, 2000)
	for name, turn := range map[string]func(f *virtualFleet, i, turn int) reply{
		"chats that differ only in their middle": func(f *virtualFleet, i, turn int) reply {
			messages := []string{system + fmt.Sprint(i) + system, "a", "q", "b", "r"}
			return f.ask(chatPath, chat(messages[:1+2*turn]...))
		},
		"chats that open with the same examples": func(f *virtualFleet, i, turn int) reply {
			messages := []string{"1+1", "2", "2+2", "4", fmt.Sprint("question ", i), "a", "q", "b", "r"}
			return f.ask(chatPath, chat(messages[:5+2*turn]...))
		},
		"sessions that the operator's header names": func(f *virtualFleet, i, turn int) reply {
			return f.ask(chatPath, chat(fmt.Sprint("passages ", turn)), "X-Openwebui-Chat-Id", fmt.Sprint("s", i))
		},
		"named sessions whose first message changes": func(f *virtualFleet, i, turn int) reply {
			return f.ask(chatPath, chat(fmt.Sprint("summary ", turn)), sessionHeader, fmt.Sprint("s", i))
		},
		"completions that grow": func(f *virtualFleet, i, turn int) reply {
			return f.ask("/v1/completions", fmt.Sprintf(`{"model":"m","prompt":%q}`, system+long(i, 4000)[:1200*(turn+1)]))
		},
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			f.addTrial(chatAnswer)
			tried := 0
			for i := range conversations {
				first := turn(f, i, 0).backend
				if second, third := turn(f, i, 1).backend, turn(f, i, 2).backend; second != first || third != first {
					f.Fatalf("conversation %d went to %q, %q and %q", i, first, second, third)
				}
				tried += strings.Count(first, "new")
			}
			if tried < least || tried > most {
				f.Errorf("the group got %d of %d conversations, want %d to %d", tried, conversations, least, most)
			}
		}, withShare(30), with(func(c *rigConfig) { c.SessionHeaders = []string{"x-openwebui-chat-id"} }))
	}
}

func TestChangedShareMovesConversationsInSpiteOfTheirCache(t *testing.T) {
	atBothDoors(t, "there and back", func(f *virtualFleet) {
		f.addTrial(chatAnswer)
		for _, step := range []struct {
			percent float64
			want    string
			why     string
		}{{0, "old", "its group's traffic share is 0"}, {100, "new", ""}, {0.0001, "old", "in another group"}} {
			f.setShare(step.percent)
			body := chat(long(1, 40000), "a", "q")
			if r := f.ask(chatPath, body); r.backend != step.want {
				f.Errorf("at %v %%: %v", step.percent, r)
			}
			if c := f.explain("", body).Candidates[0]; step.why != "" && c.Why != step.why {
				f.Errorf("at %v %% explained as %+v", step.percent, c)
			}
		}
	})
}

func TestOtherSideServesWhereOneCannot(t *testing.T) {
	const always = 99.9999
	for name, c := range map[string]struct {
		percent float64
		disturb func(f *virtualFleet, old, next *virtualEngine)
		want    string
	}{
		"the group is drained": {always, func(f *virtualFleet, _, _ *virtualEngine) { f.must(f.pool.Drain("new")) }, "old"},
		"the group is full":    {always, func(_ *virtualFleet, _, next *virtualEngine) { next.answer(status(429)) }, "old"},
		"the rest is down":     {0, func(f *virtualFleet, old, _ *virtualEngine) { f.kill(old) }, "new"},
		"the rest breaks": {0, func(_ *virtualFleet, old, _ *virtualEngine) {
			old.answer(delayed(time.Second, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
		}, "new"},
		"a refusal beats the share 0": {0, func(_ *virtualFleet, old, _ *virtualEngine) { old.answer(status(429)) }, "old"},
		"a fallback beats the share 0": {0, func(f *virtualFleet, old, _ *virtualEngine) {
			f.addListing("fallback", `{"id":"small"}`, chatAnswer)
			f.kill(old)
		}, "fallback"},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			old, next := f.addTrial(chatAnswer)
			c.disturb(f, old, next)
			if r := f.ask(chatPath, chat("hi")); r.backend != c.want {
				f.Errorf("%v, want %s", r, c.want)
			}
		}, withShare(c.percent), withFallback)
	}
}

func TestRequestWaitsForASlotOfItsOwnSide(t *testing.T) {
	for percent, want := range map[float64][2]int64{0: {4, 0}, 0.0001: {4, 0}, 50: {4, 4}, 99.9999: {0, 4}, 100: {0, 4}} {
		inVirtualFleet(t, fmt.Sprint(percent), func(f *virtualFleet) {
			old, next := f.addTrial(delayed(2*time.Second, chatAnswer))
			pending := f.beginMany(40, "m")
			time.Sleep(time.Second)
			if got := [2]int64{old.served.Load(), next.served.Load()}; got != want {
				f.Errorf("the rest and the group have %v requests, want %v", got, want)
			}
			for _, done := range pending {
				f.want(<-done, 200)
			}
		}, withQueue(4), withShare(percent))
	}
}

func TestWaitersFollowAChangedShare(t *testing.T) {
	inVirtualFleet(t, "a rollback", func(f *virtualFleet) {
		old, next := f.addTrial(delayed(10*time.Second, chatAnswer))
		pending := f.beginMany(6, "m")
		time.Sleep(time.Second)
		f.setShare(0)
		time.Sleep(time.Second)
		if got := [2]int64{old.served.Load(), next.served.Load()}; got != [2]int64{2, 2} {
			f.Errorf("the rest and the group have %v requests, want 2 each", got)
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}, withQueue(2), withShare(100))
}

func TestWaitersKeepOffATrialThatBeginsAtZero(t *testing.T) {
	inVirtualFleet(t, "they have arrived without any share", func(f *virtualFleet) {
		f.add("old", delayed(5*time.Second, chatAnswer))
		pending := f.beginMany(6, "m")
		time.Sleep(time.Second)
		f.setShare(0)
		f.start("new", chatAnswer)
		f.register(backend.Config{ID: "new", Group: "next"})
		for _, done := range pending {
			if r := <-done; r.backend != "old" {
				f.Errorf("%v, want old", r)
			}
		}
	}, withQueue(2))
}

func TestLastResortsKeepTheirSides(t *testing.T) {
	inVirtualFleet(t, "no engine passes its health check", func(f *virtualFleet) {
		old, next := f.addTrial(delayed(2*time.Second, chatAnswer))
		old.route("/health", aborts)
		next.route("/health", aborts)
		time.Sleep(10 * time.Second)
		pending := f.beginMany(8, "m")
		time.Sleep(time.Second)
		if got := [2]int64{old.served.Load(), next.served.Load()}; got != [2]int64{0, 2} {
			f.Errorf("the rest and the group have %v requests, want 0 and 2", got)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(2), withShare(99.9999))
}

func TestLongAnswersMoveNoRequestToTheOtherSide(t *testing.T) {
	inVirtualFleet(t, "its only engine is silent", func(f *virtualFleet) {
		old, next := f.addTrial(delayed(30*time.Second, chatAnswer))
		pending := f.beginMany(2, "m")
		time.Sleep(20 * time.Second)
		pending = append(pending, f.beginMany(6, "m")...)
		time.Sleep(time.Second)
		if got := []int64{next.served.Load(), old.served.Load()}; got[0] != 2 || got[1] != 0 {
			f.Errorf("the group and the rest have %v requests, want 2 and 0", got)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(2), withShare(99.9999))
}

func TestReserveHoldsOnEachSide(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	const job, team = ": job holds 3 of 4, reserved 0, waiting 5, due 3", ": team holds 1 of 4, reserved 1, waiting 0, due 1"
	const idle = ": team holds 0 of 4, reserved 1, waiting 0, due 0"
	for percent, want := range map[float64][]string{
		0:       {"m" + job, "m" + team},
		0.0001:  {"m" + job, "m" + team, "m next" + idle},
		99.9999: {"m" + idle, "m next" + job, "m next" + team},
		100:     {"m next" + job, "m next" + team},
	} {
		inVirtualFleet(t, fmt.Sprint(percent), func(f *virtualFleet) {
			f.addTrial(delayed(answerTime, chatAnswer))
			defer f.beginAs(8, "job", "m")()
			defer f.beginAs(1, "team", "m")()
			f.wantShares(want...)
		}, withQueue(4), withShare(percent), tenants)
	}
}

func TestSessionWaitsForTheRoomOfItsOwnGroup(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "beside an idle trial", 1<<20, func(c *fullCache) {
		c.start("new", chatAnswer)
		c.register(backend.Config{ID: "new", Group: "next", CacheTokens: 1 << 20})
		c.setShare(0.0001)
		waiting := c.session("usual", "late", "")
		time.Sleep(time.Minute)
		if len(waiting) > 0 {
			c.Errorf("the session was not held")
		}
		c.setShare(99.9999)
		if r := <-c.session("usual", "tried", ""); r.backend != "new" || r.took > time.Second {
			c.Errorf("a session of the trial got %v", r)
		}
		if r := <-waiting; r.backend != "new" || r.took > time.Minute+time.Second {
			c.Errorf("the held session has not followed the share at once: %v", r)
		}
		c.wantWaits("place", 1)
		c.want(c.finish("usual", "late"), 200, `"freed": true`)
		c.want(c.finish("usual", "tried"), 200, `"freed": true`)
	})
}

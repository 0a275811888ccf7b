package fairness

import (
	"testing"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

var (
	ann = Identity{ID: 101, Class: 5, Weight: 1}
	bob = Identity{ID: 102, Class: 5, Weight: 1}

	longPrompt = Size{PromptTokens: 8000, Responses: 1, MaxOutputTokens: 50}
	longStream = Size{PromptTokens: 8000, Responses: 1, MaxOutputTokens: 50, Streams: true}
	chat       = Size{PromptTokens: 300, Responses: 1, Streams: true}
)

// nodes are trackers that receive each other's reports. They share one group of engines.
type nodes struct {
	trackers []*Tracker
	engines  Engines
	now      time.Time
	next     int // the node that gets the next request
}

func newNodes(count int) *nodes {
	n := &nodes{engines: Engines{HasBacklog: true}, now: time.Unix(1e9, 0)}
	for range count {
		n.trackers = append(n.trackers, NewTracker())
	}
	return n
}

func (n *nodes) open(who Identity, size Size) *Request {
	n.next++
	return new(n.trackers[n.next%len(n.trackers)].Open("m", who, size, n.now))
}

func (n *nodes) start(who Identity, size Size, count int) (running []*Request) {
	for range count {
		r := n.open(who, size)
		r.Start()
		running = append(running, r)
	}
	return running
}

// chat streams a response that takes perToken for each token.
func (n *nodes) chat(who Identity, tokens int64, perToken time.Duration) {
	r := n.start(who, chat, 1)[0]
	r.Close()
	r.Learn(&Outcome{ComputedTokens: 300, OutputTokens: tokens, Writing: perToken * time.Duration(tokens-1)}, n.now)
}

// pass evaluates all nodes once a second, and returns for how many seconds the first node found
// users competing.
func (n *nodes) pass(seconds int) (contested int) {
	for range seconds {
		n.now = n.now.Add(ReportInterval)
		for i, from := range n.trackers {
			for _, m := range from.Judge(func(string) Engines { return n.engines }, true, n.now).Reports {
				for _, to := range n.trackers {
					if to != from {
						to.HandleReport(string(rune('a'+i)), m, n.now)
					}
				}
			}
		}
		if n.trackers[0].Verdict("m").IsContested {
			contested++
		}
	}
	return contested
}

func (n *nodes) chatEverySecond(seconds int, perToken time.Duration) {
	for range seconds {
		n.chat(bob, 60, perToken)
		n.pass(1)
	}
}

const uncontested = room.Alone

func (n *nodes) expect(t *testing.T, who Identity, want room.Priority) {
	t.Helper()
	for i, tracker := range n.trackers {
		got := uncontested
		if v := tracker.Verdict("m"); v.IsContested {
			got = v.PriorityOf(who.ID, who.Class)
		}
		if got != want {
			t.Errorf("node %d gives %+v the priority %d, want %d", i, who, got, want)
		}
	}
}

func TestScriptYieldsOnAllNodesUntilTheChatsEnd(t *testing.T) {
	for _, count := range []int{1, 3, 10} { // with ten nodes, none sees many requests
		n := newNodes(count)
		n.start(ann, longPrompt, 40)
		n.pass(3)
		n.expect(t, ann, uncontested)
		n.chatEverySecond(20, time.Millisecond)
		n.expect(t, ann, room.Last)
		n.expect(t, bob, room.First)
		n.pass(90)
		n.expect(t, ann, uncontested)
	}
}

func TestPriorityBetweenTwoUsers(t *testing.T) {
	for name, c := range map[string]struct {
		other    Identity
		size     Size
		requests int
		want     room.Priority // for ann, who has 40 long prompts open
	}{
		"an equal job":             {bob, longStream, 40, uncontested},
		"a third of the job":       {bob, longStream, 13, uncontested},
		"a light user, unstreamed": {bob, longPrompt, 1, uncontested},
		"a light user's stream":    {bob, chat, 1, room.Last},
		"a higher class":           {Identity{102, 1, 1}, longPrompt, 1, room.Last},
		"a lower class's stream":   {Identity{102, 9, 1}, chat, 1, room.First},
		"flex":                     {Identity{102, waitlist.FlexClass, 1}, longPrompt, 40, room.First},
		"another weight":           {Identity{102, 5, 3}, longPrompt, 40, room.Equal},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNodes(1)
			n.start(ann, longPrompt, 40)
			n.start(c.other, c.size, c.requests)
			n.engines.HasBacklog = false
			n.pass(1)
			n.expect(t, ann, uncontested)
			n.engines.HasBacklog = true
			n.pass(1)
			n.expect(t, ann, c.want)
		})
	}
}

func TestNoneOfManyAgentsYields(t *testing.T) {
	for _, count := range []int{1, 3} {
		n := newNodes(count)
		for i := range 300 {
			n.start(Identity{ID: uint64(1000 + i), Class: 5, Weight: 1}, Size{PromptTokens: int64(100 * i), Responses: 1, Streams: true}, 1)
		}
		n.start(Identity{ID: 99, Class: 5, Weight: 1}, Size{PromptTokens: 2e6, Responses: 1}, 7)
		n.start(ann, Size{PromptTokens: 30_000, Responses: 1}, 12) // subagents
		if contested := n.pass(10); contested > 0 {
			t.Errorf("%d nodes: contested for %d s", count, contested)
		}
	}
}

func TestSubagentsDoNotYieldWhileTheyAreASmallPartOfTheLoad(t *testing.T) {
	n := newNodes(1)
	for i := range 100 {
		n.start(Identity{ID: uint64(1000 + i), Class: 5, Weight: 1}, longStream, 1)
	}
	n.start(ann, longStream, 12)
	n.pass(1)
	n.expect(t, ann, uncontested)
}

func TestMonitoringProbeIsProtectedOnceAndAPersonAlways(t *testing.T) {
	for _, c := range []struct {
		tokens      int64
		least, most int // contested seconds, out of 300
	}{{60, 1, 15}, {400, 290, 300}} {
		for _, count := range []int{1, 3} {
			n, contested := newNodes(count), 0
			n.start(ann, longPrompt, 40)
			for range 10 {
				n.chat(bob, c.tokens, time.Millisecond)
				contested += n.pass(30)
			}
			if contested < c.least || contested > c.most {
				t.Errorf("%d nodes, %d tokens every 30 s: contested for %d s, want %d to %d", count, c.tokens, contested, c.least, c.most)
			}
		}
	}
}

func TestAChatThatTheScriptSlowsDownStillCounts(t *testing.T) {
	for _, count := range []int{1, 3} {
		n := newNodes(count)
		for range count {
			n.chat(bob, 60, 10*time.Millisecond) // so that bob is no newcomer
		}
		n.pass(200)
		n.start(ann, longPrompt, 48)
		contested := 0
		for range 6 {
			r := n.start(bob, chat, 1)[0]
			contested = n.pass(15)
			r.Close()
			n.pass(1)
		}
		if contested < 15 {
			t.Errorf("on %d nodes, the script yields for %d s of the sixth slow response", count, contested)
		}
	}
}

func TestCallsWithACachedPromptAreNotHeavyLoad(t *testing.T) {
	n := newNodes(1)
	call := Size{PromptTokens: 8000, Responses: 1, MaxOutputTokens: 1}
	first := n.start(ann, call, 1)[0]
	first.Close()
	first.Learn(&Outcome{ComputedTokens: 20, CachedTokens: 7980, OutputTokens: 1}, n.now)
	n.start(ann, call, 20)
	n.start(bob, longStream, 4)
	if contested := n.pass(10); contested > 0 {
		t.Errorf("the engines are contested for %d s", contested)
	}
}

func TestFinishedJobIsNotALightUser(t *testing.T) {
	n := newNodes(1)
	n.start(ann, longPrompt, 200)
	job := n.start(bob, longStream, 100)
	n.pass(1)
	for _, r := range append(job, n.start(bob, longStream, 1)...) {
		r.Close()
		r.Learn(&Outcome{OutputTokens: longStreamTokens, Writing: time.Second}, n.now)
	}
	if contested := n.pass(60); contested > 0 {
		t.Errorf("contested for %d s", contested)
	}
}

func TestOnlyTokensThatAreSlowForTheirModelShowCongestion(t *testing.T) {
	n := newNodes(1)
	n.engines = Engines{IsQuiet: true}
	n.chatEverySecond(40, 40*time.Millisecond)
	n.engines.IsQuiet = false
	n.start(ann, longPrompt, 40)
	n.chatEverySecond(5, 60*time.Millisecond)
	n.expect(t, ann, uncontested)
	n.chatEverySecond(2, 90*time.Millisecond)
	n.expect(t, ann, room.Last)
}

func TestContestLastsWhileRequestsWaitAndEndsInAFairShare(t *testing.T) {
	n := newNodes(1)
	running := n.start(ann, longPrompt, 40)
	n.chatEverySecond(3, time.Millisecond)
	n.engines.HasBacklog = false
	var waiting []*Request
	for _, r := range running {
		r.Close()
		r.Learn(&Outcome{ComputedTokens: 8000}, n.now)
		waiting = append(waiting, n.open(ann, longPrompt))
	}
	n.chatEverySecond(45, time.Millisecond)
	n.expect(t, ann, room.Last)
	n.chatEverySecond(60, time.Millisecond) // ann gets nothing
	n.expect(t, ann, room.Equal)
	for _, r := range waiting {
		r.Start()
	}
	n.chatEverySecond(35, time.Millisecond)
	n.expect(t, ann, uncontested)
}

// A queue that outlasted its cause would keep its user heavy, and so would never end.
func TestContestEndsOnceTheBacklogCannotFloodTheEngines(t *testing.T) {
	n := newNodes(1)
	running := n.start(ann, longPrompt, 40)
	n.chatEverySecond(3, time.Millisecond)
	n.expect(t, ann, room.Last)
	for _, r := range running {
		r.Close()
		r.Learn(&Outcome{ComputedTokens: 10, CachedTokens: 8000, OutputTokens: 1}, n.now)
		n.open(ann, longPrompt)
	}
	n.chatEverySecond(30, time.Millisecond)
	n.expect(t, ann, uncontested)
}

func TestReportsAreBoundedAndIdleUsersAreForgotten(t *testing.T) {
	n := newNodes(1)
	for i := range maxUsers + 10 {
		n.chat(Identity{ID: uint64(1000 + i), Class: i % (waitlist.FlexClass + 1), Weight: 1}, 10, time.Millisecond)
	}
	tracker := n.trackers[0]
	report := tracker.Judge(func(string) Engines { return n.engines }, true, n.now).Reports[0]
	if users, listed := len(tracker.groups["m"].users), len(report.Users.Users); users != maxUsers || listed > queuemsg.MaxUserLoads {
		t.Errorf("%d users, and %d in the report", users, listed)
	}
	n.now = n.now.Add(userMemory)
	n.pass(1)
	if len(tracker.groups) > 0 {
		t.Error("the idle group is kept")
	}
}

func TestNodeFollowsAPeersContestUntilThatPeerFallsSilent(t *testing.T) {
	n := newNodes(1)
	n.start(ann, longPrompt, 1)
	n.trackers[0].HandleReport("peer", &queuemsg.Message{Pool: "m", Users: &queuemsg.UserReport{IsContested: true}}, n.now)
	if contested := n.pass(10); contested != int(reportLife/ReportInterval) {
		t.Errorf("contested for %d s", contested)
	}
}

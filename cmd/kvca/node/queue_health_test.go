package node

import (
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/queue/worktime"
)

// withBacklog runs a test on three nodes in front of four engines, once all nodes have queued
// requests.
func withBacklog(t *testing.T, test func(t *testing.T, c *loadedCluster, scheduler int)) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		w := workload{engines: 4, teams: []team{{name: "batch", class: 5, clients: 48, prompt: tokenRange{100, 200}, answer: tokenRange{5, 10}, keepsNode: true}}}
		c := w.startCluster(t, v, 3, "2")
		defer c.startClients(t, 1, time.Second)(0)
		time.Sleep(6 * time.Second)
		test(t, c, c.findScheduler(t))
	})
}

// turnsBeside returns how many queued requests were admitted by nodes other than the scheduler.
func (c *loadedCluster) turnsBeside(t *testing.T, scheduler int) float64 {
	all, _ := metricTotal(t, "kvca_queue_turns_total", c.nodes...)
	own, _ := metricTotal(t, "kvca_queue_turns_total", c.nodes[scheduler])
	return all - own
}

// movedWaiters returns how often requests have left the queue without an admission.
func (c *loadedCluster) movedWaiters(t *testing.T) float64 {
	entries, _ := metricTotal(t, "kvca_queue_entries_total", c.nodes...)
	turns, _ := metricTotal(t, "kvca_queue_turns_total", c.nodes...)
	waiting, _ := metricTotal(t, "kvca_queue_waiting", c.nodes...)
	return entries - turns - waiting
}

// cutOff disconnects one node from the engine e0 only.
func (c *loadedCluster) cutOff(node int) {
	from, to := c.hostsOf(c.nodes[node].Name()).engines.Host, c.network.Host("e0")
	c.refused.Store(from.Name()+" "+to.IP().String()+":80", true)
	c.network.CutStreams(from.Name(), to.Name())
}

func TestEngineHealthChangeDoesNotRequeueRequests(t *testing.T) {
	withBacklog(t, func(t *testing.T, c *loadedCluster, scheduler int) {
		moved, turns := c.movedWaiters(t), c.turnsBeside(t, scheduler)
		c.network.Partition([]string{"e0"})
		time.Sleep(15 * time.Second)
		c.network.Heal()
		time.Sleep(10 * time.Second)
		if moved, turns = c.movedWaiters(t)-moved, c.turnsBeside(t, scheduler)-turns; moved > 4 || turns > 0 {
			t.Errorf("%.0f of 40 waiters have moved, and %.0f were admitted without the scheduler", moved, turns)
		}
	})
}

func TestStudyNodeCutOffFromAnEngineIdlesNoEngineAndStarvesNoClient(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for name, distance := range map[string]int{"the scheduler": 0, "another node": 1} {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, func(t *testing.T, c *loadedCluster, scheduler int) {
				before := len(c.watch(15 * time.Second).answers())
				c.cutOff((scheduler + distance) % 3)
				time.Sleep(10 * time.Second)
				after := c.watch(15 * time.Second).answers()
				if got := len(after.ofNode((scheduler + distance) % 3)); len(after) < before*85/100 || got < len(after)/5 {
					t.Errorf("%d answers after %d, and %d of them at the node that lacks the engine", len(after), before, got)
				}
			})
		})
	}
}

func TestStatusNamesSchedulersThatCannotKeepUpAndNoLinkIsLost(t *testing.T) {
	withBacklog(t, func(t *testing.T, c *loadedCluster, _ int) {
		worktime.Replace(func(work func()) time.Duration {
			work()
			time.Sleep(400 * time.Millisecond)
			return 0
		})
		time.Sleep(15 * time.Second)
		s := (&operatedFleet{T: t}).statusOf(c.nodes[0])
		if len(s.SlowNodes) != 3 || !strings.Contains(s.Summary.Text, "a can't keep up") || !strings.Contains(s.Findings[0].Advice, "faster cores") {
			t.Errorf("status says %q, %v and %+v", s.Summary.Text, s.SlowNodes, s.Findings)
		}
		if lost, _ := metricTotal(t, "kvca_link_closes_total", c.nodes...); lost > 0 {
			t.Errorf("%.0f links were lost", lost)
		}
		worktime.Replace(nil)
		time.Sleep(15 * time.Second)
		if slow := (&operatedFleet{T: t}).statusOf(c.nodes[0]).SlowNodes; len(slow) > 0 {
			t.Errorf("%v still count as slow", slow)
		}
	})
}

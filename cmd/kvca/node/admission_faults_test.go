package node

import (
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/limits"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/queuemsg"
)

// backlogOnEachNode has more clients than the engines' KV caches can hold.
var backlogOnEachNode = workload{engines: 2, teams: []team{
	{name: "batch", class: 5, clients: 48, prompt: tokenRange{1500, 2500}, answer: tokenRange{5, 10}, keepsNode: true},
}}

// findScheduler returns the index of the node that has admitted the most queued requests. It fails
// the test if some node has had no queued request.
func (c *loadedCluster) findScheduler(t *testing.T) (index int) {
	most := 0.0
	for i, n := range c.nodes {
		if _, waits := metricTotal(t, "kvca_queue_wait_seconds", n); waits == 0 {
			t.Errorf("no request has waited at %s", n.Name())
		}
		if admissions, _ := metricTotal(t, "kvca_queue_turns_total", n); admissions > most {
			index, most = i, admissions
		}
	}
	return index
}

const noNode = -1

// expectAnswersAtNodes checks that each node's clients get over a third of an even share of the
// responses. It skips the node with the index except.
func (c *loadedCluster) expectAnswersAtNodes(t *testing.T, when string, except int) {
	t.Helper()
	all := c.watch(15 * time.Second).answers()
	for i, n := range c.nodes {
		if got := len(all.ofNode(i)); i != except && got <= len(all)/len(c.nodes)/3 {
			t.Errorf("%s: the clients of %s got %d of %d answers", when, n.Name(), got, len(all))
		}
	}
}

func TestLossOfTheSchedulerFailsOnlyAKilledNodesRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	checkLossOfScheduler(t, map[string][]string{"auto": {"cut"}})
}

func TestStudyLossOfTheSchedulerFailsOnlyAKilledNodesRequests(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkLossOfScheduler(t, map[string][]string{"auto": {"kill", "pause"}, "4": {"kill", "pause", "cut"}})
}

func checkLossOfScheduler(t *testing.T, faultsByMaxActive map[string][]string) {
	for maxActive, faults := range faultsByMaxActive {
		for _, fault := range faults {
			t.Run(maxActive+"/"+fault, func(t *testing.T) {
				inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
					backlogOnEachNode.startCluster(t, v, 3, maxActive).loseScheduler(t, fault)
				})
			})
		}
	}
}

func (c *loadedCluster) loseScheduler(t *testing.T, fault string) {
	stop := c.startClients(t, 1, time.Second)
	time.Sleep(10 * time.Second)
	scheduler, killed := c.findScheduler(t), noNode
	hosts := c.hostsOf(c.nodes[scheduler].Name())
	repair := func() {}
	switch fault {
	case "kill":
		hosts.Host.Kill()
		hosts.clients.Host.Kill()
		hosts.engines.Host.Kill()
		killed = scheduler
	case "pause": // not towards the engines: the node's goroutines keep running, and their dials would time out
		hosts.Host.Pause()
		hosts.clients.Host.Pause()
		repair = func() {
			hosts.Host.Resume()
			hosts.clients.Host.Resume()
		}
	case "cut": // disconnected from its peers
		c.network.Partition([]string{hosts.Host.Name()})
		repair = c.network.Heal
	}
	time.Sleep(5 * time.Second) // let the running requests end
	c.expectAnswersAtNodes(t, "without the scheduler", scheduler)
	repair()
	c.expectAnswersAtNodes(t, "afterwards", killed)
	stop(time.Minute)
	c.replies.filter(func(r reply) bool { return r.node != killed }).expectNoFailure(t)
}

func TestNodesWithDifferentMaxActiveStarveNone(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		c := backlogOnEachNode.startCluster(t, v, 3, "4")
		stop := c.startClients(t, 1, time.Second)
		defer stop(0)
		time.Sleep(2 * time.Second)
		c.restartNode(t, 1, "auto")
		c.reloadNode(t, 0, "auto")
		time.Sleep(10 * time.Second) // let new requests reach the front of the queue
		c.expectAnswersAtNodes(t, "two nodes have changed to auto", noNode)
	})
}

func TestStudyRollingChangeOfMaxActiveStarvesNoNode(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	values := []string{"0", "4", "8", "auto", "0"}
	for name, change := range map[string]func(*loadedCluster, *testing.T, int, string){
		"restart": (*loadedCluster).restartNode,
		"reload":  (*loadedCluster).reloadNode,
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
				c := backlogOnEachNode.startCluster(t, v, 3, values[0])
				stop := c.startClients(t, 1, time.Second)
				defer stop(0)
				for _, value := range values[1:] {
					for _, i := range []int{1, 0, 2} { // the oldest node is neither first nor last
						change(c, t, i, value)
						time.Sleep(10 * time.Second) // let new requests reach the front of the queue
						c.expectAnswersAtNodes(t, c.nodes[i].Name()+" has changed to "+value, noNode)
					}
					c.expectMaxActive(t, value)
				}
			})
		})
	}
}

func (c *loadedCluster) restartNode(t *testing.T, index int, maxActive string) {
	old := c.nodes[index]
	old.Stop()
	if err := simtest.Receive(t, old.Ended); err != nil {
		t.Fatal(err)
	}
	c.nodes[index] = c.startNode(t, old.Name(), maxActive)
}

func (c *loadedCluster) reloadNode(t *testing.T, index int, maxActive string) {
	n := c.nodes[index]
	n.write(t, c.file(n.Name(), c.settingsWith(maxActive)))
	if _, err := n.reloader.reload(); err != nil {
		t.Fatal(err)
	}
}

func (c *loadedCluster) expectMaxActive(t *testing.T, want string) {
	for _, n := range c.nodes {
		if got := config.FormatMaxActive(n.proxy.MaxActive()); got != want {
			t.Errorf("%s uses max-active %s, want %s", n.Name(), got, want)
		}
	}
}

// countingTransport counts the queue's messages about individual requests.
type countingTransport struct {
	*limits.QueueTransport
	sent *atomic.Int64
}

func (c countingTransport) Send(node string, m *queuemsg.Message) bool {
	if m.Op != queuemsg.SlotUsage {
		c.sent.Add(1)
	}
	return c.QueueTransport.Send(node, m)
}

func TestQueueSendsMessagesOnlyWhileRequestsWait(t *testing.T) {
	longtest.SkipIfShort(t)
	checkQueueMessages(t, "8")
}

func TestStudyQueueSendsMessagesOnlyWhileRequestsWait(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkQueueMessages(t, "auto")
}

func checkQueueMessages(t *testing.T, maxActive string) {
	light := workload{engines: 2, teams: []team{chatTeam, {name: "batch", class: 9, clients: 1, prompt: tokenRange{100, 300}}}}
	for hasWaiters, w := range map[bool]workload{false: light, true: backlogOnEachNode} {
		inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
			c := w.startCluster(t, v, 3, maxActive)
			var sent atomic.Int64
			for _, n := range c.nodes {
				n.services.Queue.Share(countingTransport{n.peers.queue, &sent}, n.proxy.Room)
			}
			stop := c.startClients(t, 1, 5*time.Second)
			answers := len(c.watch(30 * time.Second).answers())
			stop(0)
			if answers < 10 || (sent.Load() > 0) != hasWaiters {
				t.Errorf("max-active %s, with waiters: %t; %d messages for %d answers", maxActive, hasWaiters, sent.Load(), answers)
			}
		})
	}
}

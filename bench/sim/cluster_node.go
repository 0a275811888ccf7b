package sim

import (
	"context"
	"fmt"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/sessionsync"
	"kvca/cluster/sizesync"
	"kvca/router"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
)

// clusterName is what the simulated nodes derive their hash key from.
const clusterName = "simulation"

// clusterNode is one run of a node's process.
type clusterNode struct {
	many   *productCluster
	number int
	name   string
	node   *node
	ledger *ledger.Ledger
	step   *cluster.SimNode
	waits  waits
	news   *event // when news is told next
	asked  []int  // nodes whose digests wait for an answer
	busy   bool   // one is being answered
	over   bool
	// asleep is when the node left out its first beat, 0 while it beats.
	asleep time.Duration
}

func (m *productCluster) newClusterNode(number int) (*clusterNode, error) {
	s := m.sim
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: defaultMaxIndexBytes, TTL: s.cfg.TTL})
	if err != nil {
		return nil, fmt.Errorf("make block map: %w", err)
	}
	m.boots++
	l := &clusterNode{many: m, number: number, name: nodeName(number), ledger: ledger.New(), waits: waits{tasks: m.tasks}}
	l.news = &event{place: absent, do: l.tellNews}
	cfg := s.nodeConfig(number)
	sessions := sessionsync.New(blocks)
	cfg.router.Sessions = sessions
	places := sessionsync.NewPlaces()
	cfg.router.Places = places
	sizes := sizesync.New(func(slot state.Slot, tokens int64) { l.node.router.SetLearnedCache(slot, tokens) })
	cfg.router.OnCacheLearned = sizes.Publish
	l.step, err = cluster.NewSimNode(cluster.Config{
		Node: l.name, Cluster: clusterName, Boot: m.boots, BlockSize: cfg.router.BlockSize, HashKey: chain.DeriveKey(clusterName),
		FlushEvery: s.cfg.News, Ledger: l.ledger, Map: blocks, Now: cfg.router.Now, Rand: cfg.router.Rand,
		Services: []cluster.Service{places, sessions, sizes},
	}, l)
	if err != nil {
		return nil, err
	}
	cfg.opened = func(b *router.Backend) { l.step.Open(b.Slot, b.ID) }
	cfg.closed = func(b *router.Backend) { l.step.Close(b.Slot) }
	if l.node, err = newNode(cfg, l.step.Loads(), l.step.Locations()); err != nil {
		return nil, err
	}
	l.node.router.SetMaxActive(s.cfg.MaxActive)
	l.node.look(s.engines.servers)
	s.loop.after(beatOffset(number), l.beat)
	return l, nil
}

// beatOffset lets nodes beat one after the other, as processes that were not
// started at the same moment do.
func beatOffset(number int) time.Duration {
	return cluster.BeatEvery + time.Duration(number)*1700*time.Microsecond%cluster.BeatEvery
}

func (l *clusterNode) beat() {
	if l.over {
		return
	}
	if l.many.quiet() {
		l.asleep = l.many.sim.loop.now
		return
	}
	l.many.each(func(o *clusterNode) {
		if o != l {
			l.step.Heartbeat(o.name)
		}
	})
	l.step.Beat()
	l.settle()
	l.many.sim.loop.after(cluster.BeatEvery, l.beat)
}

// settle does what is due after anything that the node has done.
func (l *clusterNode) settle() {
	if l.over {
		return
	}
	l.waits.look()
	if at, ok := l.step.FlushDue(); ok && l.news.place == absent {
		l.many.sim.loop.move(l.news, at)
	} else if ok && at < l.news.at {
		l.many.sim.loop.move(l.news, at)
	}
}

func (l *clusterNode) tellNews() {
	if l.over {
		return
	}
	l.step.Flush()
	l.settle()
}

// Send implements cluster.Environment.
func (l *clusterNode) Send(to string, _ link.Lane, kind byte, body []byte) bool {
	o := l.many.named(to)
	if o == nil || l.over {
		return false
	}
	l.many.net.send(l.number, o.number, frame{kind, body}, func(frames []frame) { o.take(l, frames) })
	return true
}

// take delivers frames, unless the connection that they came over is gone.
func (l *clusterNode) take(from *clusterNode, frames []frame) {
	if l.over || from.over {
		return
	}
	for _, f := range frames {
		if l.step.Deliver(from.name, f.kind, f.body) {
			l.asked = append(l.asked, from.number)
		}
	}
	l.answer()
	l.settle()
}

// answer answers the digests that have come, one after the other.
func (l *clusterNode) answer() {
	if l.busy || len(l.asked) == 0 {
		return
	}
	l.busy = true
	l.many.tasks.start(func() {
		for len(l.asked) > 0 && !l.over {
			to := l.asked[0]
			l.asked = l.asked[1:]
			l.step.AnswerDigest(context.Background(), nodeName(to))
		}
		l.busy = false
	})
}

// Wait implements cluster.Environment.
func (l *clusterNode) Wait(signal <-chan struct{}, limit time.Duration) bool {
	if l.over {
		return false
	}
	signalled := l.waits.wait(signal, limit)
	if !signalled {
		l.many.sim.loop.after(0, l.settle) // for what the task does next
	}
	return signalled
}

// RTT implements cluster.Environment.
func (l *clusterNode) RTT(string) time.Duration { return 2 * l.many.sim.cfg.Delay }

// CloseLink implements cluster.Environment: the connection ends a moment later, as
// the node may be in the midst of something.
func (l *clusterNode) CloseLink(peer string) {
	m := l.many
	m.sim.loop.after(0, func() {
		if o := m.named(peer); o != nil && !l.over {
			m.disconnect(l, o)
		}
	})
}

// end ends the process.
func (l *clusterNode) end() {
	l.over = true
	l.node.end()
	l.waits.close()
	l.many.sim.loop.drop(l.news)
}

func nodeName(number int) string { return fmt.Sprintf("node-%d", number) }

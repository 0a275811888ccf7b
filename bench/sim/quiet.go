package sim

import "kvca/cluster"

// Recorded sessions span days, and nearly all beats of a cluster fall into times in which
// no request starts or ends. Such beats only repeat what the peers know already, unless
// frames are lost or something fails. Runs without either leave them out.

// beatsAfterEvent are enough for acknowledgements to go out and owners' figures to expire.
const beatsAfterEvent = 4

// quiet reports whether the nodes may stop beating until the next call of wake.
func (m *productCluster) quiet() bool {
	cfg := &m.sim.cfg
	return m.sim.loop.now > m.busyUntil && cfg.Loss == 0 && len(cfg.Disturb) == 0
}

// wake lets all nodes beat again, each in its own rhythm: a request starts, begins or ends.
func (m *productCluster) wake() {
	now, cfg := m.sim.loop.now, &m.sim.cfg
	m.busyUntil = max(m.busyUntil, now+beatsAfterEvent*cluster.BeatEvery+cfg.News+4*cfg.Delay)
	m.each(func(l *clusterNode) {
		if l.asleep == 0 {
			return
		}
		skipped := (now - l.asleep).Truncate(cluster.BeatEvery) + cluster.BeatEvery
		l.step.SkipBeats(skipped)
		m.sim.loop.at(l.asleep+skipped, l.beat)
		l.asleep = 0
	})
}

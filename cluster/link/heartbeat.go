package link

import "time"

const (
	// probeEvery is how often the round trip is measured on a busy link, where
	// heartbeats are not needed.
	probeEvery = 5 * time.Second
	// If the timer fires this late, the process was stalled. The reader then gets graceTime to
	// catch up before the lease is checked.
	stallThreshold = 200 * time.Millisecond
	graceTime      = 100 * time.Millisecond
)

// heartbeatLoop sends pings, enforces the lease, and closes the connection when the link ends.
func (p *Peer) heartbeatLoop() {
	p.ping()
	probed := p.elapsed()
	wait := heartbeatEvery
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		due := p.elapsed() + int64(wait)
		select {
		case <-p.ended:
			p.hangUp(p.closeErr)
			return
		case <-timer.C:
		}
		now := p.elapsed()
		if now-due > int64(stallThreshold) {
			wait = graceTime
		} else {
			wait = p.tick(now, &probed)
		}
		timer.Reset(wait)
	}
}

// tick does what is due and returns in how long it is to be called again.
func (p *Peer) tick(now int64, probed *int64) time.Duration {
	silent := time.Duration(now - p.lastFrame.Load())
	if silent >= Lease {
		p.end(endedf(byLease, "nothing heard for %v", silent.Round(time.Millisecond)))
		return Lease
	}
	if !p.confirmed.Load() && time.Duration(now) >= memberGrace {
		p.end(endedf(byNotMember, "%q with boot %x is not a member here", p.Name(), p.Boot()))
		return Lease
	}
	p.observeQueue()
	quiet := time.Duration(now - p.lastSent.Load())
	if quiet >= heartbeatEvery || time.Duration(now-*probed) >= probeEvery {
		p.ping()
		*probed, quiet = now, 0
	}
	return min(Lease-silent, heartbeatEvery-quiet)
}

func (p *Peer) observeQueue() {
	for l := range lanes {
		p.m.queue[l].Set(float64(p.Queued(Lane(l))))
	}
}

package plan

import (
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/trace"
)

// edgeShare is the part of the answers at either end of a run whose time does not count. The fleet fills and
// empties there, which takes as long in a short run as in a long one.
const edgeShare = 0.1

// timing is how long a fleet takes for a workload, in seconds.
type timing struct {
	// finish is the time from the end of the first answers to the end of the last, without the
	// edges.
	finish float64
	// turn is the mean time of the answers whose clients had waited for an earlier one.
	turn float64
}

func (all answers) timing() timing {
	return timing{
		finish: all.quantile(1-edgeShare, end) - all.quantile(edgeShare, end),
		turn:   all.where(func(a sim.Answer) bool { return a.Waited }).mean(duration),
	}
}

// demand is the timing that keeps up with the requests. If their own fleet fell behind, it is quicker than that fleet's.
func (all answers) demand() timing {
	t := all.timing()
	t.finish = min(t.finish, all.quantile(1-edgeShare, arrival)-all.quantile(edgeShare, arrival))
	return t
}

// client is one session, as far as its speed depends on the fleet.
type client struct {
	requests int
	// pause is the mean time between an answer and the next request, in seconds. It is -1 if none waits.
	pause float64
}

func clientsOf(t *trace.Trace) []client {
	clients := make([]client, len(t.Sessions))
	for i, s := range t.Sessions {
		pauses, waits := 0.0, 0
		for _, r := range s.Requests {
			if r.After >= 0 {
				pauses += r.Think.Seconds()
				waits++
			}
		}
		clients[i] = client{requests: len(s.Requests), pause: -1}
		if waits > 0 {
			clients[i].pause = pauses / float64(waits)
		}
	}
	return clients
}

// throughput returns the share of the recorded requests a second that a fleet serves if it takes got in
// place of want. A fleet falls short in two ways. Work piles up, and ends late. Or clients that wait for each
// answer send less: a replay hides that, since it starts new sessions on time however slow the earlier ones are.
//
// Work that ends late counts against at least half the time to settle. In a shorter run, slower answers would
// pass for a lower rate.
func throughput(clients []client, want, got timing, settle time.Duration) float64 {
	var sent, requests float64
	for _, c := range clients {
		share := 1.0
		if c.pause >= 0 && want.turn > 0 && got.turn > 0 {
			share = (c.pause + want.turn) / (c.pause + got.turn)
		}
		sent += share * float64(c.requests)
		requests += float64(c.requests)
	}
	base := max(want.finish, settle.Seconds()/2, leastTime)
	return min(sent/requests, base/max(base+got.finish-want.finish, base/2))
}

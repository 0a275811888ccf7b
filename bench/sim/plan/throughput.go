package plan

import (
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/trace"
)

// edgeShare is the fraction of the responses at either end of a run that its duration ignores. The
// fleet fills and drains there, which takes as long in a short run as in a long one.
const edgeShare = 0.1

// timing is how long a fleet takes for a workload, in seconds.
type timing struct {
	// finish is the time from the end of the first responses to the end of the last, ignoring
	// edgeShare at each end.
	finish float64
	// turn is the mean latency of the requests whose clients had waited for an earlier response.
	turn float64
}

func (all answers) timing() timing {
	return timing{
		finish: all.quantile(1-edgeShare, end) - all.quantile(edgeShare, end),
		turn:   all.where(func(a sim.Answer) bool { return a.Waited }).mean(duration),
	}
}

// demand returns the timing that keeps up with the arrivals. If the recorded fleet fell behind,
// this is faster than that fleet's own timing.
func (all answers) demand() timing {
	t := all.timing()
	t.finish = min(t.finish, all.quantile(1-edgeShare, arrival)-all.quantile(edgeShare, arrival))
	return t
}

// client holds the properties of a session that determine how the fleet's latency affects its
// request rate.
type client struct {
	requests int
	// pause is the mean time between a response and the next request, in seconds. It is -1 if no
	// request waits for a response.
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

// throughput returns the fraction of the recorded request rate that a fleet serves if its timing is
// got instead of want. A fleet can fall short in two ways. Work can pile up and end late. Or
// clients that wait for each response send fewer requests. A replay hides the second effect, since
// it starts new sessions on time however slow the earlier ones are.
//
// The delay of late work is measured relative to at least half the settling time. Otherwise, slower
// responses in a short run would look like a lower rate.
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

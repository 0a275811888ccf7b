package rival

import (
	"math"
	"slices"
)

// selection is the input of one routing decision. Fields that the rule does not use are not filled
// in.
type selection struct {
	request *Request
	unit    int   // tokens per unit
	live    []int // backends to choose from, ascending; at least one
	down    []bool
	// match is how many leading units each backend is believed to have, counted in the way of the
	// rule's router.
	match []int
	// loaded is how many units of the prompt each backend would load from its CPU tier. Only KV
	// events show that.
	loaded []int
	// busy is how many leading units of the prompt are in use by requests at each backend.
	busy []int
	// loads are the gateway's own bookings, and figures are the engines' metrics as of the last
	// scrape.
	loads   []load
	figures []figure
	// batches are the requests at each engine; only the oracle has them.
	batches []batch
	// cold is the sequence number of each backend's last request that matched no backend, or 0 if
	// it has had none.
	cold []uint64
	rand func() uint64
}

// figure holds the metrics that an engine exports.
type figure struct {
	waiting int
	usage   float64
}

// rule chooses a backend among q.live.
type rule interface{ choose(q *selection) int }

// filter returns a selection with only the live backends that keep accepts, or q if it accepts
// none.
func (q *selection) filter(keep func(backend int) bool) *selection {
	kept := *q
	kept.live = slices.DeleteFunc(slices.Clone(q.live), func(b int) bool { return !keep(b) })
	if len(kept.live) == 0 {
		return q
	}
	return &kept
}

// cheapest returns the live backend with the lowest cost, breaking ties at random.
func (q *selection) cheapest(cost func(backend int) float64) int {
	best, equals, lowest := none, uint64(0), 0.0
	for _, b := range q.live {
		switch c := cost(b); {
		case best == none || c < lowest:
			best, equals, lowest = b, 1, c
		case c == lowest:
			if equals++; q.rand()%equals == 0 {
				best = b
			}
		}
	}
	return best
}

// leastRequests returns a live backend with the fewest requests.
func (q *selection) leastRequests() int {
	return q.cheapest(func(b int) float64 { return float64(q.loads[b].requests) })
}

// longestMatch is the most units that a live backend is believed to have.
func (q *selection) longestMatch() (units int) {
	for _, b := range q.live {
		units = max(units, q.match[b])
	}
	return units
}

// leastRequestsWith returns a backend with the fewest requests, among the live ones that match at
// least the given units.
func (q *selection) leastRequestsWith(units int) int {
	return q.cheapest(func(b int) float64 {
		if q.match[b] < units {
			return math.Inf(1)
		}
		return float64(q.loads[b].requests)
	})
}

// meanRequests is the mean number of requests at a live backend.
func (q *selection) meanRequests() float64 {
	sum := 0
	for _, b := range q.live {
		sum += q.loads[b].requests
	}
	return float64(sum) / float64(len(q.live))
}

// spread returns the fewest and the most requests at a live backend.
func (q *selection) spread() (least, most int) {
	least = q.loads[q.live[0]].requests
	for _, b := range q.live {
		least, most = min(least, q.loads[b].requests), max(most, q.loads[b].requests)
	}
	return least, most
}

// anyMatch reports whether any backend holds a unit of the prompt.
func (q *selection) anyMatch() bool {
	for _, b := range q.live {
		if q.match[b] > 0 {
			return true
		}
	}
	return false
}

// unmatched is how many tokens of the prompt a backend is not believed to have.
func (q *selection) unmatched(b int) int {
	return max(0, q.request.PromptTokens-q.match[b]*q.unit)
}

package main

import (
	"fmt"
	"math"
	"slices"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

// peerGoal is the most CPU that kvca should take, as a multiple of the cheapest cache-aware peer's.
const peerGoal = 0.6

// The goals for paced streams, where the kernel does most of the work: as a multiple of the cheapest
// cache-aware peer's CPU, and of nginx's.
const pacedPeerGoal, pacedNginxGoal = 0.8, 1.25

// floorGoals are the same as multiples of the bare proxy's.
var floorGoals = map[workload]float64{{growingPrompts, largeShape}: 1.6, {newPrompts, largeShape}: 2.3}

// print writes a table for each kind of prompt, and then the checks and goals.
func (c *cpuRun) print(r *rig, list []*contender) {
	r.Printf("\nCPU microseconds of a request, medians of %d rounds of %v, %d connections, 4 backends; in parentheses times the floor (plain)\n\n",
		c.rounds, c.slice, connections)
	if slices.Contains(c.workloads, pacedStreams) {
		r.Printf("A paced stream has %d chunks, %v apart; %d are open at once. Other streams have 20 chunks, %v apart.\n\n",
			load.PacedChunks, load.PacedChunkDelay, pacedClients, c.chunkDelay)
	}
	for _, kind := range promptKinds {
		columns := slices.DeleteFunc(slices.Clone(c.workloads), func(w workload) bool { return w.kind != kind })
		if len(columns) > 0 {
			r.Printf("%s\n", costTable(list, columns))
		}
	}
	first := c.workloads[0]
	t := &report.Table{Header: []string{"gateway", fmt.Sprintf("p99 (%v), ms", first), "start, s", "RSS idle, MB", "RSS after, MB", "failed"}}
	for _, g := range list {
		t.Add(g.Name+" "+g.version, millis(g.latency[first]), fmt.Sprintf("%.2f", g.Started.Seconds()), megabytes(g.idle.RSS), megabytes(g.end.RSS), g.failed)
	}
	r.Printf("%s\n", t)
	for _, g := range list {
		if g.err != nil {
			r.Printf("* %s, first failure: %.300v\n", g.Name, g.err)
		}
	}
	for _, w := range c.workloads {
		checkCost(r.Writer, list, w)
	}
	if own := slices.IndexFunc(list, func(g *contender) bool { return g.Name == "kvca" }); c.earlier != "" && own >= 0 && own < len(list)-1 {
		ratio, margin := compareCost(list[own], list[len(list)-1])
		r.Printf("* kvca takes %.3f ± %.3f times the CPU of -earlier, over all rounds and workloads\n", ratio, margin)
	}
}

// compareCost returns the geometric mean of a's CPU over b's in the same round, and twice its standard error. The
// latter is NaN for fewer than two rounds.
func compareCost(a, b *contender) (ratio, margin float64) {
	var n, sum, squares float64
	for w, costs := range a.cost {
		for round := range min(len(costs), len(b.cost[w])) {
			difference := math.Log(costs[round] / b.cost[w][round])
			n++
			sum += difference
			squares += difference * difference
		}
	}
	ratio = math.Exp(sum / n)
	return ratio, 2 * ratio * math.Sqrt((squares-sum*sum/n)/(n-1)/n)
}

func costTable(list []*contender, columns []workload) *report.Table {
	t := &report.Table{Header: []string{string(columns[0].kind) + " prompts"}}
	for _, w := range columns {
		t.Header = append(t.Header, w.shape.name)
	}
	for _, g := range list {
		row := []any{g.Name + " " + g.version}
		for _, w := range columns {
			row = append(row, cell(median(g.cost[w]), costOf(list, "plain", w)))
		}
		t.Add(row...)
	}
	return t
}

// checkCost compares kvca with the floor and with the cheapest cache-aware peer, where those ran.
func checkCost(out *report.Writer, list []*contender, w workload) {
	if !slices.ContainsFunc(list, func(g *contender) bool { return g.Name == "kvca" }) {
		return
	}
	own := costOf(list, "kvca", w)
	if own == 0 {
		out.Check(false, "%v: kvca served no request", w)
		return
	}
	if floor, goal := costOf(list, "plain", w), floorGoals[w]; floor > 0 && goal > 0 {
		out.Goal(own/floor, goal, "%v takes %.2f times the floor; at most %.1f", w, own/floor, goal)
	}
	goal := peerGoal
	if w == pacedStreams {
		goal = pacedPeerGoal
		if nginx := costOf(list, "nginx", w); nginx > 0 {
			out.Goal(own/nginx, pacedNginxGoal, "%v takes %.2f times nginx; at most %.2f", w, own/nginx, pacedNginxGoal)
		}
	}
	cheapest, ratio := "", 0.0
	for _, peer := range testbed.Peers() {
		if cost := costOf(list, peer, w); cost > 0 && own/cost > ratio {
			cheapest = peer
			ratio = own / cost
		}
	}
	if cheapest != "" {
		out.Check(ratio < 1, "%v takes less than every cache-aware peer", w)
		out.Goal(ratio, goal, "%v takes %.2f times %s; at most %.1f", w, ratio, cheapest, goal)
	}
}

// costOf is the median cost of the first gateway of that name, 0 if it was not measured.
func costOf(list []*contender, name string, w workload) float64 {
	i := slices.IndexFunc(list, func(g *contender) bool { return g.Name == name })
	if i < 0 {
		return 0
	}
	return median(list[i].cost[w])
}

func cell(cost, floor float64) string {
	switch {
	case cost == 0:
		return "none served"
	case floor == 0:
		return fmt.Sprintf("%.0f", cost)
	}
	return fmt.Sprintf("%.0f (%.2f)", cost, cost/floor)
}

// median is the middle value, the mean of both where there are two; 0 of none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	v := slices.Sorted(slices.Values(values))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

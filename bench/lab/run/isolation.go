package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
)

const (
	// A long conversation grows by turnBytes to conversationBytes, so its mean prompt has 200 kB.
	turnBytes         = 4 << 10
	conversationBytes = 400 << 10
	// maxBystanderShare bounds the CPU of a node without requests, as a share of the serving node's.
	maxBystanderShare = 0.04
)

// bystander measures what a node pays for the requests of another.
func bystander(f *flag.FlagSet) scenario {
	slice := f.Duration("slice", 5*time.Second, "length of each of three rounds")
	delay := f.Duration("delay", 20*time.Millisecond, "time that a backend takes to answer")
	return func(ctx context.Context, r *rig) error {
		if err := r.setUp(ctx, clusterFakes(*delay), clusterNodes); err != nil {
			return err
		}
		serving, others := r.nodes[:1], r.nodes[1:]
		loop := clients(serving, longConversations(r.seed))
		loop.Connections = 2 * connections
		loop.Duration = *slice
		var shares []float64
		for range 3 {
			var res *load.Result
			before, errBefore := cpuOf(others)
			served, took, err := cpuDuring(serving, func() error {
				res = loop.Run(ctx)
				return res.Err
			})
			after, errAfter := cpuOf(others)
			if err := errors.Join(errBefore, err, errAfter); err != nil {
				return err
			}
			each, n := (after-before).Seconds()/float64(len(others)), float64(res.OK)
			shares = append(shares, each/served)
			r.Printf("%.0f requests a second: %.0f us of CPU each at the serving node, %.1f us at another, idle CPU included\n", n/took, 1e6*served/n, 1e6*each/n)
		}
		share := median(shares)
		// The share depends on the rate that the machine reaches, so it is a goal and no check.
		r.Goal(share, maxBystanderShare, "a node that serves nothing spends %.1f %% of the serving node's CPU; at most %.0f %%", 100*share, 100*maxBystanderShare)
		return nil
	}
}

// longConversations has each client hold one conversation after another.
func longConversations(seed uint64) load.Requests {
	var started atomic.Int64
	question := load.Text(rand.New(rand.NewPCG(seed, 0)), turnBytes)
	turn := load.FollowUp(nil, load.AnswerText, question)
	return func() func() []byte {
		var body []byte
		return func() []byte {
			if body == nil || len(body) >= conversationBytes {
				body = append(body[:0], load.DistinctBody(model, turnBytes, started.Add(1), seed)...)
			} else {
				body = append(bytes.TrimSuffix(body, []byte("]}")), turn...)
			}
			return load.Request(body)
		}
	}
}

// keptWithoutLinks is the share of follow-ups that must stay on their backend by gossip alone.
const keptWithoutLinks = 0.95

// unlinked measures a cluster whose link ports can't be reached: each node listens for links on
// another loopback address than the one that it advertises.
func unlinked(*flag.FlagSet) scenario {
	return func(ctx context.Context, r *rig) error {
		places, err := testbed.LocalPlaces(clusterNodes)
		if err != nil {
			return err
		}
		for i := range places {
			places[i].Link = strings.Replace(places[i].Link, "127.0.0.1", "127.0.0.2", 1)
		}
		if err := r.startFakes(ctx, clusterFakes(500*time.Millisecond)); err != nil {
			return err
		}
		c, err := testbed.StartCluster(ctx, testbed.ClusterConfig{
			Kvca: r.env.Kvca, Dir: r.env.Dir, Places: places, Backends: r.env.Backends,
			Flags: append([]string{"--advertise", "127.0.0.1"}, r.env.KvcaFlags...), Unlinked: true,
		})
		if err != nil {
			return err
		}
		r.nodes = c.Nodes
		kept, spread, err := r.converse(ctx, r.nodes, mixes[0])
		if err != nil {
			return err
		}
		r.CheckNil(testbed.Unlinked(ctx, r.nodes), "all links are down")
		r.GoalAtLeast(kept, keptWithoutLinks, "%.3f of follow-ups stayed; at least %.2f. The busiest backend served %.2f times the mean", kept, keptWithoutLinks, spread)
		return nil
	}
}

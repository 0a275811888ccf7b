// Command run measures the gateway against what is promised of it, and beside other gateways.
// Without arguments it lists its commands, and -help after one lists its flags.
//
// Most commands need bin/kvca. Everything listens on 127.0.0.1 or in network namespaces that the
// command makes, and ends with the program. The exit status is 1 if a promise is broken.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

// errBroken means that what was measured is not what was promised; the report
// says what.
var errBroken = errors.New("not as promised")

type command struct {
	name, help string
	run        func(ctx context.Context, args []string) error
}

var commands = []command{
	{"cpu", "CPU of a request, beside other gateways or over cluster sizes", runCPU},
	{"peers-install", "installs the other gateways that are Python packages", runPeersInstall},
	onRig("routing", "latency of a decision, without HTTP", routing),
	onRig("affinity", "follow-ups kept, and how evenly backends are used", affinity),
	onRig("memory", "resident memory under distinct prompts", memory),
	onRig("idle", "CPU of nodes without requests", idle),
	onRig("fleet", "CPU of a request, a scrape and a status with up to 4,000 backends", fleetCost),
	onRig("leavers", "how soon backends learn that a client has gone", leavers),
	onRig("saturate", "what one node can take, and the latency it adds at half of that", saturate),
	onRig("traffic", "what nodes send each other", traffic),
	onRig("bystander", "CPU of a node that serves nothing, beside one with long conversations", bystander),
	onRig("unlinked", "follow-ups kept while all link ports are blocked", unlinked),
	onRig("ready", "time until a new node is ready, and what it knows then", ready),
	onRig("restarts", "what nodes know when a cluster grows, and when all are restarted after a pause", restarts),
	onRig("drills", "recovery from a killed and from a stopped node", drills),
	onRig("partition", "recovery from a partition of a lossy network", partition),
	onRig("limits", "tenants' limits over eight nodes, and fairness beside a flood", limits),
	onRig("mixed", "nodes of an earlier version and of this one in one cluster", mixed),
	onRig("rolling", "nodes and backends are restarted one by one under load", rolling),
	onRig("endure", "one fault after another around a busy cluster", endure),
	onRig("world", "one workload in the simulator and through real processes", world),
	onRig("plans", "the fleets that kvca plan names, behind a real node", plans),
	{"study", "policies, workloads and cluster sizes in the simulator", runStudy},
	{"engine", "serves one simulated engine", runEngine},
	{"scripted", "serves simulated engines that call agents' tools", runScripted},
	{"fake", "serves fake backends", runFake},
	{"plain", "serves a bare Go reverse proxy", runPlain},
	{"noise", "sends garbage to a cluster's ports, for endure", runNoise},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var usage strings.Builder
	for _, c := range commands {
		if len(args) > 0 && c.name == args[0] {
			return c.run(ctx, args[1:])
		}
		fmt.Fprintf(&usage, "\n  %-14s %s", c.name, c.help)
	}
	return fmt.Errorf("want one of these commands:%s", &usage)
}

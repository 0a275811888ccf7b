package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"syscall"

	"kvca/bench/engine"
	"kvca/cmd/kvca/config"
	"kvca/cmd/kvca/node"
)

// demoGateway is one of the gateways that are compared: one node, or several that
// route as one.
type demoGateway struct {
	name  string
	nodes []*node.Node
}

// backendIDs lists the backends that write answers.
func (g *demoGateway) backendIDs() (ids []string) {
	for _, e := range g.nodes[0].SimulatedBackends() {
		if e.Role != string(engine.RolePrefill) {
			ids = append(ids, e.ID)
		}
	}
	return ids
}

func (g *demoGateway) clientURLs() (urls []string) {
	for _, n := range g.nodes {
		urls = append(urls, n.ClientURL())
	}
	return urls
}

// demoFleet holds the demo's gateways. The first is KVCA, whose address is shown.
type demoFleet struct {
	gateways []demoGateway
	log      slog.LevelVar
}

// openFleet assembles both gateways, which then have their addresses.
func openFleet(d *demoSettings, logs, notes io.Writer) (*demoFleet, error) {
	if d.anyListen {
		d.listen = freeAddress("listen", d.listen, notes)
	}
	if d.anyAdmin {
		d.admin = freeAddress("admin", d.admin, notes)
	}
	f := &demoFleet{gateways: []demoGateway{{name: "kvca (cost)"}, {name: "round-robin"}}}
	if d.precise {
		f.gateways[0].name = "kvca (precise)"
	}
	f.log.Set(slog.LevelWarn)
	if err := f.open(d, logs); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// open assembles the nodes. Those of the cluster share the backends of the first,
// and join it.
func (f *demoFleet) open(d *demoSettings, logs io.Writer) error {
	log := slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: &f.log}))
	for i := range d.nodes {
		if err := f.gateways[0].add(d, log, d.nodeFlags(i, f.gateways[0].nodes)); err != nil {
			return err
		}
	}
	// Round-robin is there to waste the caches, so its warnings about that would only confuse.
	errorsOnly := slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: slog.LevelError}))
	return f.gateways[1].add(d, errorsOnly, map[string][]string{
		"node-name": {"round-robin"}, "policy": {"round-robin"}, "gossip": {config.Off}, "simulate": {strconv.Itoa(d.backends)},
	})
}

// nodeFlags returns the flags of the i-th node, given the nodes before it.
func (d *demoSettings) nodeFlags(i int, before []*node.Node) map[string][]string {
	given := map[string][]string{"node-name": {fmt.Sprintf("node-%d", i)}, "gossip": {demoAny}, "link": {demoAny}}
	if d.split { // by cost, chats this short on engines this idle are hardly ever split
		given["split"] = []string{"always"}
	}
	if i == 0 {
		given["listen"], given["admin"] = []string{d.listen}, []string{d.admin}
		given["simulate"] = []string{strconv.Itoa(d.backends)}
		given["simulate-events"] = []string{strconv.FormatBool(d.precise)}
		given["simulate-prefill"] = []string{strconv.Itoa(d.prefillEngines())}
		return given
	}
	given["join"] = []string{before[0].GossipAddress()}
	for _, e := range before[0].SimulatedBackends() {
		given["backend"] = append(given["backend"], e.ID+"="+e.URL)
		if e.Events != "" {
			given["events"] = append(given["events"], e.ID+"="+e.Events)
		}
	}
	return given
}

// demoAny is a loopback address with a free port.
const demoAny = "127.0.0.1:0"

// freeAddress is the address, or one with any port if it is taken.
func freeAddress(flag, address string, notes io.Writer) string {
	l, err := net.Listen("tcp", address)
	if err == nil {
		l.Close()
		return address
	}
	host, _, split := net.SplitHostPort(address)
	if !errors.Is(err, syscall.EADDRINUSE) || split != nil {
		return address // opening it will say what is wrong
	}
	fmt.Fprintf(notes, "%s is taken: using another port for --%s\n", address, flag)
	return net.JoinHostPort(host, "0")
}

// add creates a node from flags alone, ignoring the environment.
func (g *demoGateway) add(d *demoSettings, log *slog.Logger, flags map[string][]string) error {
	given := map[string][]string{
		"listen": {demoAny}, "admin": {demoAny}, "debug-headers": {"true"}, "simulate-profile": {d.profile},
		"simulate-speed": {strconv.FormatFloat(d.speed, 'g', -1, 64)},
	}
	maps.Copy(given, flags)
	s, err := config.Load(config.Sources{Flags: given, Version: buildInfo().Version})
	if err != nil {
		return err
	}
	for i := range s.Backends { // the first node's, in its order; --backend can't name a role
		s.Backends[i].Role = g.nodes[0].SimulatedBackends()[i].Role
	}
	n, err := node.New(s, log.With("node", s.Proxy.Node))
	if err == nil {
		g.nodes = append(g.nodes, n)
	}
	return err
}

// nodes are those of all gateways.
func (f *demoFleet) nodes() (all []*node.Node) {
	for _, g := range f.gateways {
		all = append(all, g.nodes...)
	}
	return all
}

// close ends nodes that were not run.
func (f *demoFleet) close() {
	for _, n := range f.nodes() {
		n.Close()
	}
}

// run starts the nodes, calls play once all are ready, and then stops them and waits. play's
// context ends with ctx or when a node fails.
func (f *demoFleet) run(ctx context.Context, play func(context.Context)) error {
	playing, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var ends []func() error
	for _, n := range f.nodes() {
		ends = append(ends, startNode(context.WithoutCancel(ctx), n, stop))
	}
	err := f.waitReady(playing)
	if err == nil {
		play(playing)
	}
	if ctx.Err() != nil {
		err = nil // interrupted during startup
	}
	// Stop one at a time, so that each has a peer to announce its departure to. The first node hosts
	// the backends and goes last. Warnings about missing peers are expected.
	f.log.Set(slog.LevelError)
	for _, end := range slices.Backward(ends) {
		err = errors.Join(err, end())
	}
	return err
}

// startNode runs a node and calls failed if it stops with an error. end stops it and waits.
func startNode(ctx context.Context, n *node.Node, failed context.CancelCauseFunc) (end func() error) {
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		err := n.Run(ctx)
		if err != nil {
			err = fmt.Errorf("%s: %w", n.Name(), err)
			failed(err)
		}
		ended <- err
	}()
	return func() error {
		stop()
		return <-ended
	}
}

// waitReady waits until every node knows its backends and its peers.
func (f *demoFleet) waitReady(ctx context.Context) error {
	for _, g := range f.gateways {
		for _, n := range g.nodes {
			if err := n.WaitReady(ctx, len(g.nodes)); err != nil {
				return fmt.Errorf("wait for %s: %w", n.Name(), err)
			}
		}
	}
	return nil
}

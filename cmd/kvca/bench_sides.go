package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim/benchmark"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/backend/health"
	"kvca/router/fleet"
)

// benchSides owns the nodes and the connections of a benchmark. Side 0 is KVCA, whose nodes run in
// this process. Side 1 is the user's balancer (--against), or else a further node with the policy
// least-request.
type benchSides struct {
	setup   benchmark.Setup
	closers []func()
}

// benchedGroups are the groups of options that a benchmark takes from --config. With the others,
// its node would join a production cluster, take its ports, write to its logs or ask for its
// tenants' keys.
var benchedGroups = []string{"Backends", "Overload and queue", "Routing", "Matching prompts", "KV index", "Simulated backends"}

func (s *benchSides) close() {
	for _, closeOne := range slices.Backward(s.closers) {
		closeOne()
	}
}

// open starts the nodes, and gives b its model, engines, sides and secrets.
func (s *benchSides) open(ctx context.Context, c *cli.Context, b *benchmark.Benchmark) error {
	ours, err := s.startCluster(ctx, c, s.chooseSettings(c))
	if err != nil {
		return err
	}
	backends, err := chooseEngines(ours[0].Pool(), c.String("model"), b)
	if err != nil {
		return errors.New(printable.Line(err.Error()))
	}
	if b.Sides[0], err = s.connect("kvca", backend.Config{URL: ours[0].ClientURL()}); err != nil {
		return err
	}
	for _, n := range ours[1:] {
		b.Sides[0].URLs = append(b.Sides[0].URLs, n.ClientURL())
	}
	if !c.IsSet("against") {
		b.Sides[1], err = s.startLeastRequest(ctx, backends)
		return err
	}
	balancer := backend.Config{URL: c.String("against")}
	if err := addCredentials(&balancer, c, "against-key-file"); err != nil {
		return err
	}
	b.Secrets = append(b.Secrets, balancer.APIKey)
	if b.Sides[1], err = s.connect(balancer.URL, balancer); err != nil {
		return fmt.Errorf("--against: %w", err)
	}
	return nil
}

// benchSources returns the sources of a lone node on free loopback ports. It reads no variables.
func benchSources() config.Sources {
	src := config.Sources{Version: buildInfo().Version, Flags: map[string][]string{
		"listen": {demoAny}, "admin": {demoAny}, "gossip": {config.Off}, "node-name": {"bench"}, "drain-timeout": {"1s"},
	}}
	for _, group := range config.Groups() {
		if !slices.Contains(benchedGroups, group.Title) {
			src.Ignored = append(src.Ignored, group.Options...)
		}
	}
	return src
}

// chooseSettings returns the sources of KVCA's side, and notes them for the report. The workload
// sets only what --config does not.
func (s *benchSides) chooseSettings(c *cli.Context) config.Sources {
	src := benchSources()
	src.File = c.String("config")
	if c.IsSet("simulate") {
		src.Flags["simulate"] = []string{strconv.Itoa(c.Int("simulate"))}
	}
	if c.IsSet("backend") {
		src.Flags["backend"] = c.StringSlice("backend")
	}
	if c.IsSet("backend") || c.IsSet("simulate") { // no other engine may get load
		src.Ignored = append(src.Ignored, &config.Option{Name: "backend"}, &config.Option{Name: "discover"})
	}
	settings, _ := config.Load(src) // the first node reports the errors
	inFile := settings.FileOptions()
	var flags, replaced []string
	for _, setting := range benchmark.SettingsFor(c.String("workload")) {
		if slices.Contains(inFile, setting.Name) {
			replaced = append(replaced, "--"+setting.Name, setting.Value)
		} else {
			src.Flags[setting.Name] = []string{setting.Value}
			flags = append(flags, "--"+setting.Name, setting.Value)
		}
	}
	s.setup = benchmark.Setup{Version: src.Version, Config: src.File, ServeFlags: strings.Join(flags, " "), ReplacedFlags: strings.Join(replaced, " ")}
	for _, name := range inFile {
		if src.Flags[name] != nil || slices.ContainsFunc(src.Ignored, func(o *config.Option) bool { return o.Name == name }) {
			s.setup.IgnoredConfig = append(s.setup.IgnoredConfig, strings.ReplaceAll(name, "-", "_"))
		}
	}
	return src
}

// startCluster runs the nodes of KVCA's side, and returns when each is linked with all others. It
// changes src.Flags.
func (s *benchSides) startCluster(ctx context.Context, c *cli.Context, src config.Sources) (nodes []*node.Node, err error) {
	count := c.Int("nodes")
	if count > 1 {
		src.Flags["gossip"] = []string{demoAny}
		src.Flags["link"] = []string{demoAny}
	}
	for i := range count {
		src.Flags["node-name"] = []string{fmt.Sprint("bench-", i)}
		settings, err := loadWithCredentials(src, c)
		if err != nil {
			return nil, err
		}
		if i > 0 { // all share the simulated engines of the first
			settings.Simulate = 0
			settings.Backends = append(settings.Backends, nodes[0].SimulatedBackends()...)
		}
		n, err := s.startNode(ctx, settings, i+1)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
		src.Flags["join"] = []string{nodes[0].GossipAddress()}
	}
	for _, n := range nodes {
		if err := n.WaitReady(ctx, count); err != nil {
			return nil, fmt.Errorf("link %d nodes: %w: want UDP and TCP on loopback, or --nodes 1", count, err)
		}
	}
	return nodes, nil
}

func loadWithCredentials(src config.Sources, c *cli.Context) (*config.Settings, error) {
	settings, err := config.Load(src)
	for i := 0; err == nil && i < len(settings.Backends); i++ {
		err = addCredentials(&settings.Backends[i], c, "api-key-file")
	}
	return settings, err
}

// addCredentials gives a server the key of a flag and the CAs of --ca-file, unless it has its own.
func addCredentials(server *backend.Config, c *cli.Context, keyFlag string) (err error) {
	if strings.HasPrefix(server.URL, "https:") && !server.InsecureSkipVerify {
		server.CAFile = cmp.Or(server.CAFile, c.String("ca-file"))
	}
	if server.APIKey == "" && c.IsSet(keyFlag) {
		if server.APIKey, err = discovery.ReadKey(c.String(keyFlag)); err != nil {
			return fmt.Errorf("--%s: %w", keyFlag, err)
		}
	}
	return nil
}

// startNode runs a node, and returns when it has probed its backends once, in a cluster with the
// given number of members.
func (s *benchSides) startNode(ctx context.Context, settings *config.Settings, members int) (*node.Node, error) {
	n, err := node.New(settings, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	starting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	end := startNode(context.WithoutCancel(ctx), n, fail)
	// A node that fails later shows in its side's requests.
	s.closers = append(s.closers, func() { _ = end() })
	return n, n.WaitReady(starting, members)
}

func (s *benchSides) startLeastRequest(ctx context.Context, backends []backend.Config) (benchmark.Endpoint, error) {
	const policy = "least-request"
	src := benchSources()
	src.Flags["policy"] = []string{policy}
	settings, err := config.Load(src)
	if err != nil {
		return benchmark.Endpoint{}, err
	}
	for _, c := range backends {
		c.Events = ""
		settings.Backends = append(settings.Backends, c)
	}
	n, err := s.startNode(ctx, settings, 1)
	if err != nil {
		return benchmark.Endpoint{}, err
	}
	return s.connect(policy, backend.Config{URL: n.ClientURL()})
}

func (s *benchSides) connect(name string, server backend.Config) (benchmark.Endpoint, error) {
	side, err := benchmark.NewSide(name, server)
	if err == nil {
		s.closers = append(s.closers, side.HTTP.CloseIdleConnections)
	}
	return side, err
}

// chooseEngines gives b its model, the engines that serve it and their keys, and returns their
// configurations.
func chooseEngines(pool *backend.Pool, model string, b *benchmark.Benchmark) (chosen []backend.Config, err error) {
	if err := checkBenchBackends(pool.Backends()); err != nil {
		return nil, err
	}
	served := strings.Join(pool.Models(), ", ")
	if model == "" {
		bases := pool.BaseModels()
		if len(bases) != 1 {
			return nil, fmt.Errorf("the engines serve %d models: want --model with one of: %s", len(bases), served)
		}
		model = bases[0]
	}
	b.Model = cmp.Or(pool.ListedName(model), model)
	for _, one := range pool.Backends() {
		if status := one.Status(); slices.Contains(status.Models, b.Model) {
			if status.Role != fleet.RoleBoth.String() {
				return nil, fmt.Errorf("engine %s has the role %s: want engines that do both prefill and decode", status.ID, status.Role)
			}
			b.Engines = append(b.Engines, benchmark.EngineOf(one, b.Model))
			b.Secrets = append(b.Secrets, one.Config().APIKey)
			chosen = append(chosen, one.Config())
		}
	}
	if len(chosen) == 0 {
		return nil, fmt.Errorf("--model: no engine serves %q: want one of: %s", model, served)
	}
	return chosen, nil
}

// checkBenchBackends fails unless there are backends, and all are in service.
func checkBenchBackends(all []*backend.Backend) error {
	if len(all) == 0 {
		return errors.New("there are no engines: want --backend URL for each, a --config that has some, or --simulate N")
	}
	for _, one := range all {
		b := one.Status()
		if b.Health == "healthy" && b.LastError == "" && len(b.Models) > 0 {
			continue
		}
		if b.Reason == health.ReasonKeyRefused || strings.Contains(b.LastError, "api_key_file") {
			return keyError(b.URL, one.Config().APIKey != "")
		}
		why := cmp.Or(b.LastError, fmt.Sprintf("it is %s, with %d models", b.Health, len(b.Models)))
		return fmt.Errorf("engine %s: %s: %s", b.URL, why, benchmark.Advice(0, why, "--api-key-file"))
	}
	return nil
}

func keyError(engine string, hasKey bool) error {
	if hasKey {
		return fmt.Errorf("engine %s rejects the API key: want its own key in the file of --api-key-file", engine)
	}
	return fmt.Errorf("engine %s asks for an API key: want --api-key-file FILE", engine)
}

package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cluster/agent"
	"kvca/cluster/link"
	"kvca/cluster/secret"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/dns"
	"kvca/internal/filewatch"
	"kvca/internal/logbuffer"
	"kvca/proxy/kvindex/events"
	"kvca/proxy/kvindex/zmtp"
	"kvca/state"
	"kvca/state/kvindex"
)

func agentCommand() *cli.Command {
	return &cli.Command{
		Name:      "agent",
		Usage:     "forward the KV events of this host's engines to the gateway",
		ArgsUsage: "[-- COMMAND [ARGUMENT...]]",
		Description: examples(
			"kvca agent --node 10.0.0.1:7947 --token-file token --events gpu-1=tcp://127.0.0.1:5557",
			"kvca agent --node 10.0.0.1:7947 --token-file token --backend gpu-1 -- vllm serve Qwen/Qwen3-32B",
		) + "\n\n" +
			"Use it if the nodes can't or should not reach the engines' event sockets. It streams the engines' cached blocks to\n" +
			"one node, which shares them with its peers, and fails over to the next node.\n\n" +
			"A command after --, such as vllm serve ..., is started and kept running as the backend --backend. The forwarder adds\n" +
			"--kv-events-config with free loopback ports, and --enable-prefix-caching for vLLM, unless they are given. The engine\n" +
			"stops with the forwarder, on Linux even if that is killed.\n\n" +
			"The nodes' --agents-file lists the forwarder's token and backends. The token itself is never sent.",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "node", Usage: "a node's --link address, `HOST:PORT`; repeatable", EnvVars: []string{"KVCA_NODE"}},
			&cli.StringFlag{Name: "name", Usage: "this forwarder's `NAME` in the nodes' --agents-file", DefaultText: "the host's name", EnvVars: []string{"KVCA_NAME"}},
			&cli.StringFlag{Name: "token-file", Usage: "`FILE` with its token", EnvVars: []string{"KVCA_TOKEN_FILE"}},
			&cli.StringSliceFlag{Name: "events", Usage: "`ID=ENDPOINT[,REPLAY]` of a backend, as in kvca serve; repeatable", EnvVars: []string{"KVCA_EVENTS"}},
			&cli.StringSliceFlag{Name: "engine", Usage: "`ID=URL` of a backend's engine, needed for --events ID=auto; repeatable", EnvVars: []string{"KVCA_ENGINE"}},
			&cli.StringFlag{Name: "backend", Usage: "`ID` of the engine that the command starts", EnvVars: []string{"KVCA_BACKEND"}},
			&cli.StringFlag{Name: "ranks", Usage: "`N` data-parallel ranks of each backend", Value: "1"},
			&cli.StringFlag{Name: "max-bytes", Usage: "memory limit for all engines' blocks, `SIZE`; about 300 bytes each", Value: "512MiB"},
			&cli.StringFlag{Name: "cluster-secret-file", Usage: "`FILE` with the cluster's secret, for TLS with its nodes", EnvVars: []string{"KVCA_CLUSTER_SECRET_FILE"}},
			&cli.StringFlag{Name: "cluster-cert", Usage: "certificate `FILE` for TLS with the nodes, in place of the secret"},
			&cli.StringFlag{Name: "cluster-key", Usage: "its key `FILE`"},
			&cli.StringFlag{Name: "cluster-ca", Usage: "`FILE` with CA certificates to verify the nodes"},
			&cli.StringFlag{Name: "grace", Usage: "`DURATION` to wait for the started engine to stop", Value: "1m"},
			&cli.StringFlag{Name: "log-level", Usage: "lowest `LEVEL` to log: debug, info, warn or error", Value: "info"},
			&cli.StringFlag{Name: "log-format", Usage: "`FORMAT` of the log: text or json", Value: "text"},
		},
		Action: func(c *cli.Context) error {
			s, err := config.ReadAgent(c)
			if err != nil {
				return err
			}
			// A started engine writes through these too, so a stalled reader can't hold it up.
			out, errs := logbuffer.New(c.App.Writer, logBufferBytes), logbuffer.New(c.App.ErrWriter, logBufferBytes)
			defer errs.Close(logFlushTimeout)
			defer out.Close(logFlushTimeout)
			log := config.NewLogger(errs, s.LogFormat, s.LogLevel)
			logGaps(errs, log)
			logGaps(out, log.With("output", "stdout"))
			return runAgent(c.Context, s, log, out, errs)
		},
	}
}

// runAgent streams events until a signal comes or ctx ends.
func runAgent(ctx context.Context, s *config.Agent, log *slog.Logger, out, errs io.Writer) error {
	ctx, stop := untilSignal(ctx, log)
	defer stop()
	var started *supervisor
	if len(s.Command) > 0 {
		var err error
		if started, err = newSupervisor(s, log, out, errs); err != nil {
			return err
		}
		s.Events[s.Backend] = started.events
	}
	names := dns.New(dns.Config{Logger: log})
	defer names.Close()
	a, watch, err := openAgent(s, names, log)
	if err != nil {
		return err
	}
	client := &http.Client{Timeout: engineTimeout}
	defer client.CloseIdleConnections()
	r := events.New(events.Config{
		Fleet:  func() []events.Backend { return agentEngines(s, client) },
		Open:   func(backend string, rank int) (events.Source, error) { return openAgentSource(a, backend, rank) },
		Dial:   names.Dialer(zmtp.Connect),
		Logger: log,
	})
	background, end := context.WithCancel(context.WithoutCancel(ctx))
	var work sync.WaitGroup
	defer log.Info("stopped", "agent", s.Name)
	defer work.Wait()
	defer end()
	work.Go(func() { r.Run(background) })
	work.Go(func() { _ = a.Run(background) }) // it ends only with the context
	work.Go(func() { watch(background) })
	log.Info("describing", "backends", len(s.Events), "nodes", strings.Join(s.Nodes, ","), "agent", s.Name)
	if started == nil {
		<-ctx.Done()
		return nil
	}
	return started.run(ctx)
}

// engineTimeout bounds one request to an engine.
const engineTimeout = 5 * time.Second

// openAgent returns the agent and a function that follows its secret files.
func openAgent(s *config.Agent, names *dns.Resolver, log *slog.Logger) (*agent.Agent, func(context.Context), error) {
	for flag, file := range map[string]string{"token-file": s.TokenFile, "cluster-secret-file": s.SecretFile, "cluster-key": s.KeyFile} {
		if file != "" && state.MaybeSecret(os.Stat, file) {
			return nil, nil, fmt.Errorf("--%s: %w", flag, state.ErrMaybeSecret)
		}
	}
	token, err := readToken(s.TokenFile)
	if err != nil {
		return nil, nil, fmt.Errorf("--token-file: %q %w", s.TokenFile, err)
	}
	if state.OpenTo(os.Stat, s.TokenFile, 0o004) {
		log.Warn("the token can be read by everyone on this host: chmod o-rwx " + s.TokenFile)
	}
	var tls link.TLS
	watch := func(context.Context) {}
	switch {
	case s.SecretFile != "":
		source, err := secret.Open(config.NewClusterSecretFile(s.SecretFile), log)
		if err != nil {
			return nil, nil, fmt.Errorf("--cluster-secret-file: %w", err)
		}
		tls, watch = source, source.Run
	case s.CertFile != "":
		certs, err := secret.Certificates(filewatch.New(secret.MaxFileBytes, s.CertFile, s.KeyFile, s.CAFile), log)
		if err != nil {
			return nil, nil, fmt.Errorf("--cluster-cert: %w", err)
		}
		tls, watch = certs, certs.Run
	default:
		log.Warn("the link to the gateway is not encrypted: prompt tokens can be read in transit; set --cluster-secret-file")
	}
	dial := names.Dialer(new(net.Dialer).DialContext)
	a, err := agent.New(agent.Config{
		Nodes: s.Nodes, Name: s.Name, Token: []byte(token), TLS: tls, Backends: s.Backends(), MaxBytes: s.MaxBytes, Logger: log,
		Dial: func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) },
	})
	return a, withTokenFile(watch, a, s.TokenFile, log), err
}

// agentEngines lists the engines whose events the agent reads.
func agentEngines(s *config.Agent, client *http.Client) (list []events.Backend) {
	for id, spec := range s.Events {
		b := events.Backend{ID: id, Events: spec, Host: "127.0.0.1"}
		if base := s.Engines[id]; base != "" {
			if u, err := url.Parse(base); err == nil {
				b.Host = u.Hostname()
			}
			b.Do = engineFetcher(client, base)
		}
		list = append(list, b)
	}
	return list
}

// engineFetcher returns a function that fetches a path from an engine.
func engineFetcher(client *http.Client, base string) func(ctx context.Context, method, target string) ([]byte, int, error) {
	return func(ctx context.Context, method, target string) ([]byte, int, error) {
		req, err := http.NewRequestWithContext(ctx, method, base+target, http.NoBody)
		if err != nil {
			return nil, 0, err
		}
		return events.ReadAnswer(client.Do(req))
	}
}

// agentSource adapts an agent's copy of an engine's blocks to the event reader.
type agentSource struct{ *agent.Replica }

func openAgentSource(a *agent.Agent, backend string, rank int) (events.Source, error) {
	m, err := a.Sink(backend, rank)
	return agentSource{m}, err
}

// Stats is empty, because an agent serves no status.
func (m agentSource) Stats() kvindex.SourceStats { return kvindex.SourceStats{} }

// Close discards the engine's blocks.
func (m agentSource) Close() {
	m.SetLive(false)
	m.Reset()
}

package main

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
)

// maxEngineSpeed is the bound of --simulate-speed too.
const maxEngineSpeed = 1e6

func simulateEngineCommand() *cli.Command {
	return &cli.Command{
		Name:  "simulate-engine",
		Usage: "run one simulated inference server, without a gateway or a GPU",
		Description: examples(
			"kvca simulate-engine --listen 127.0.0.1:8001 --profile 70b",
			"kvca simulate-engine --attention window --cpu-tier 2",
		) + "\n\n" +
			"It has vLLM's API, metrics and prefix cache, and responds with random words. A signal ends it at once, like a crash.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "listen", Usage: "its address, `HOST:PORT`", Value: "127.0.0.1:8000"},
			&cli.StringFlag{Name: "model", Usage: "`NAME` of the model that it serves", Value: "sim"},
			&cli.StringFlag{Name: "profile", Usage: "`PROFILE` of its timing and cache, as for kvca simulate", Value: "8b"},
			attentionFlag("the profile's"),
			&cli.Float64Flag{Name: "cpu-tier", Usage: "it has `X` times its GPU cache in CPU memory"},
			&cli.Float64Flag{Name: "speed", Usage: "its speed relative to a real engine, `X`", Value: 1},
		},
		Action: runSimulatedEngine,
	}
}

func runSimulatedEngine(c *cli.Context) error {
	profile, err := engine.ProfileNamed(c.String("profile"))
	if err != nil {
		return fmt.Errorf("simulate-engine: --profile: %w", err)
	}
	speed := c.Float64("speed")
	if !(speed > 0 && speed <= maxEngineSpeed) {
		return fmt.Errorf("simulate-engine: --speed: %v is out of range: want more than 0, and %.0f at most", speed, maxEngineSpeed)
	}
	attention, err := attentionOf(c)
	if err != nil {
		return fmt.Errorf("simulate-engine: --attention: %w", err)
	}
	profile.Attention = *cmp.Or(attention, &profile.Attention)
	tier := c.Float64("cpu-tier")
	if !(tier >= 0 && tier <= sim.MaxCPUTier) {
		return fmt.Errorf("simulate-engine: --cpu-tier: %v is out of range: want 0 to %d", tier, sim.MaxCPUTier)
	}
	ctx, stop := signal.NotifyContext(c.Context, os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := net.Listen("tcp", c.String("listen"))
	if err != nil {
		return fmt.Errorf("simulate-engine: --listen: %w", err)
	}
	fmt.Fprintf(c.App.Writer, "serving %s at http://%s\n", c.String("model"), listener.Addr())
	cfg := engine.ServerConfig{Model: c.String("model"), Profile: profile, Speedup: speed, CPUTier: tier}
	return engine.Serve(ctx, listener, engine.NewServer(cfg))
}

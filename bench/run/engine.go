package main

import (
	"context"
	"flag"
	"fmt"
	"net"

	"kvca/bench/engine"
)

// runEngine serves one simulated engine at a fixed address until it is ended, so that a script can restart it.
func runEngine(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("engine", flag.ContinueOnError)
	address := f.String("listen", "127.0.0.1:8000", "its address")
	speed := f.Float64("speed", 1, "how many times faster than a real one it is")
	if err := f.Parse(args); err != nil {
		return err
	}
	l, err := net.Listen("tcp", *address)
	if err != nil {
		return fmt.Errorf("-listen: %w", err)
	}
	return engine.Serve(ctx, l, engine.NewServer(engine.ServerConfig{Speedup: *speed}))
}

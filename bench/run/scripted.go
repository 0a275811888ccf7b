package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"kvca/bench/engine"
)

// runScripted serves simulated engines that follow the commands in users' messages, until it is
// ended. It prints their base URLs, one a line, and writes a line of JSON for each request of a
// scripted session, which says what engine had it and nothing of its text.
func runScripted(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("scripted", flag.ContinueOnError)
	backends := f.Int("backends", 4, "how many engines, each on a port of its own")
	models := f.String("models", "coder,small", "the models that each serves")
	speed := f.Float64("speed", 4, "how many times faster than real ones they are")
	file := f.String("turns", "", "file for the requests of scripted sessions")
	if err := f.Parse(args); err != nil {
		return err
	}
	out, err := os.Create(*file)
	if err != nil {
		return fmt.Errorf("-turns: %w", err)
	}
	defer out.Close()
	var mu sync.Mutex
	names := strings.Split(*models, ",")
	urls, stop, err := serveEngines(ctx, *backends, func(url string) engine.ServerConfig {
		return engine.ServerConfig{Model: names[0], Models: names[1:], Speedup: *speed, Turns: func(t engine.Turn) {
			mu.Lock()
			defer mu.Unlock()
			_ = json.NewEncoder(out).Encode(struct { // a full disk shows as missing turns
				Engine string `json:"engine"`
				engine.Turn
			}{url, t})
		}}
	})
	if err != nil {
		return err
	}
	defer stop()
	fmt.Println(strings.Join(urls, "\n"))
	<-ctx.Done()
	return nil
}

// serveEngines serves n simulated engines on loopback, until stop is called or ctx ends.
func serveEngines(ctx context.Context, n int, config func(url string) engine.ServerConfig) (urls []string, stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	stop = func() {
		cancel()
		serving.Wait()
	}
	for i := range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			stop()
			return nil, nil, fmt.Errorf("open engine %d: %w", i, err)
		}
		urls = append(urls, "http://"+l.Addr().String())
		s := engine.NewServer(config(urls[i]))
		serving.Go(func() { _ = engine.Serve(ctx, l, s) }) // every request notices a failure
	}
	return urls, stop, nil
}

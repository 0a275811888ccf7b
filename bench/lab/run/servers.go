package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"kvca/bench/lab/soak"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
)

// runFake serves fake backends until it is ended, after it has printed their
// base URLs, one a line.
func runFake(ctx context.Context, args []string) error {
	cfg := load.DefaultFakeConfig()
	f := flag.NewFlagSet("fake", flag.ContinueOnError)
	f.StringVar(&cfg.Host, "host", cfg.Host, "address that they listen on")
	f.IntVar(&cfg.Port, "port", cfg.Port, "the first one's port, 0 for any")
	f.IntVar(&cfg.Backends, "backends", cfg.Backends, "how many backends, each on a port of its own")
	f.StringVar(&cfg.Model, "model", cfg.Model, "the model they serve")
	f.StringVar(&cfg.Adapters, "adapters", "", "the LoRA adapters that they list, separated by spaces")
	f.Func("attention", "the model's kind of attention: "+engine.AttentionNames, func(name string) (err error) {
		cfg.Attention, err = engine.AttentionNamed(name)
		return err
	})
	f.DurationVar(&cfg.Delay, "delay", cfg.Delay, "time until an answer begins")
	f.IntVar(&cfg.Chunks, "chunks", cfg.Chunks, "events of a stream")
	f.DurationVar(&cfg.Spread, "spread", cfg.Spread, "by how much the delay varies at most")
	f.DurationVar(&cfg.ChunkDelay, "chunk-delay", cfg.ChunkDelay, "time between two events")
	if err := f.Parse(args); err != nil {
		return err
	}
	fleet, err := load.StartFakes(cfg)
	if err != nil {
		return err
	}
	fmt.Println(strings.Join(fleet.URLs(), "\n"))
	<-ctx.Done()
	return fleet.Close()
}

// runPlain serves the bare reverse proxy until it is ended.
func runPlain(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("plain", flag.ContinueOnError)
	listen := f.String("listen", "127.0.0.1:8090", "where clients are served")
	backends := f.String("backends", "", "base URLs, with commas between them")
	if err := f.Parse(args); err != nil {
		return err
	}
	proxy, err := testbed.NewPlainProxy(strings.Split(*backends, ","))
	if err != nil {
		return err
	}
	s := &http.Server{Addr: *listen, Handler: proxy, ReadHeaderTimeout: 10 * time.Second, ErrorLog: log.New(io.Discard, "", 0)}
	stopped := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stopped()
	if err := s.ListenAndServe(); ctx.Err() == nil {
		return fmt.Errorf("serve on %s: %w", *listen, err)
	}
	return nil
}

// runNoise sends garbage to the addresses for two seconds.
func runNoise(ctx context.Context, addrs []string) error {
	for _, addr := range addrs {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return fmt.Errorf("noise: %w", err)
		}
	}
	conns, packets := soak.Noise(ctx, addrs, 2*time.Second)
	_, err := fmt.Printf("%d connections and %d packets", conns, packets)
	return err
}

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

// runScripted serves simulated engines that follow the commands in users' messages, until it is
// ended. It prints their base URLs, one a line, and writes a line of JSON for each request of a
// scripted session, which says what engine had it and nothing of its text.
func runScripted(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("scripted", flag.ContinueOnError)
	backends := f.Int("backends", 4, "how many engines, each on a port of its own")
	models := f.String("models", "coder,small", "the models that each serves")
	speed := f.Float64("speed", 4, "how many times faster than real ones they are")
	cacheTokens := f.Int("cache-tokens", 0, "makes each a 70B model with a cache of so many tokens, in place of an 8B model")
	file := f.String("turns", "", "file for the requests of scripted sessions")
	if err := f.Parse(args); err != nil {
		return err
	}
	out, err := os.Create(*file)
	if err != nil {
		return fmt.Errorf("-turns: %w", err)
	}
	defer out.Close()
	profile := engine.Profile8B
	if *cacheTokens > 0 {
		profile = engine.Profile70B
		profile.KVTokens = *cacheTokens
	}
	var mu sync.Mutex
	names := strings.Split(*models, ",")
	urls, stop, err := serveEngines(ctx, *backends, func(url string) engine.ServerConfig {
		return engine.ServerConfig{Model: names[0], Models: names[1:], Profile: profile, Speedup: *speed, Turns: func(t engine.Turn) {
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

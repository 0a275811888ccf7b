package main

import (
	"context"
	"encoding/json"
	"errors"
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
	var (
		mu      sync.Mutex
		names   = strings.Split(*models, ",")
		lines   = json.NewEncoder(out)
		urls    []string
		running sync.WaitGroup
		ended   = make(chan error, *backends)
	)
	ctx, stop := context.WithCancel(ctx)
	defer running.Wait()
	defer stop()
	for range *backends {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		url := "http://" + l.Addr().String()
		urls = append(urls, url)
		s := engine.NewServer(engine.ServerConfig{Model: names[0], Models: names[1:], Speedup: *speed, Turns: func(t engine.Turn) {
			mu.Lock()
			defer mu.Unlock()
			lines.Encode(struct { // a full disk shows as missing turns
				Engine string `json:"engine"`
				engine.Turn
			}{url, t})
		}})
		running.Go(func() { ended <- engine.Serve(ctx, l, s) })
	}
	fmt.Println(strings.Join(urls, "\n"))
	for range *backends {
		err = errors.Join(err, <-ended)
	}
	return err
}

package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// echoWithin is how soon a further signal counts as a copy of the first. timeout(1) sends one to its child and
// one to the child's process group.
const echoWithin = 100 * time.Millisecond

// untilSignal returns a context that ends on SIGTERM, SIGINT or one of further. A second signal
// exits the process.
func untilSignal(ctx context.Context, log *slog.Logger, further ...os.Signal) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(further, syscall.SIGTERM, os.Interrupt)...)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		stopAtOnce := awaitSignals(signals, func(first os.Signal) {
			log.Info("signal received: draining; a second signal stops the process at once", "signal", first.String())
			cancel()
		})
		if stopAtOnce {
			os.Exit(1)
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(signals)
		<-ended
		cancel()
	}
}

// awaitSignals calls drain for the first signal. It returns true at the second, or false if the channel is
// closed before.
func awaitSignals(signals <-chan os.Signal, drain func(first os.Signal)) bool {
	first, ok := <-signals
	if !ok {
		return false
	}
	drain(first)
	began := time.Now()
	for range signals {
		if time.Since(began) > echoWithin {
			return true
		}
	}
	return false
}

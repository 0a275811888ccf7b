package main

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/internal/dns"
	"kvca/internal/filewatch"
)

func TestAgentReloadsItsTokenFile(t *testing.T) {
	longtest.SkipIfShort(t)
	agents := simtest.WriteFile(t, "agents", "host "+agentToken+" e\n")
	n := runMember(t, "gw", nil, map[string][]string{"agents-file": {agents}})
	file := simtest.WriteFile(t, "token", "a-token-that-was-revoked\n")
	s, err := agentOf(t, "--name", "host", "--token-file", file, "--node", n.LinkAddress(), "--events", "e=tcp://127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	names := dns.New(dns.Config{})
	defer names.Close()
	a, follow, err := openAgent(s, names, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, token := range []string{agentToken, "too short"} {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		simtest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*filewatch.Interval)
			defer cancel()
			follow(ctx)
		})
	}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { a.Run(ctx) })
	n.eventually(t, "linked with the new token", func() bool { return a.Status().Node == "gw" })
}

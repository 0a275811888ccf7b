package main

import (
	"context"
	"log/slog"
	"sync"

	"kvca/cluster/agent"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// withTokenFile returns a function that runs followOthers, and gives the agent each valid change of
// its token's file, until its context ends.
func withTokenFile(followOthers func(context.Context), a *agent.Agent, file string, log *slog.Logger) func(context.Context) {
	watcher := filewatch.New(config.MaxKeyBytes, file)
	return func(ctx context.Context) {
		var others sync.WaitGroup
		defer others.Wait()
		others.Go(func() { followOthers(ctx) })
		watcher.Run(ctx, log, func(contents [][]byte) error {
			token, err := document.Secret(contents[0])
			if err != nil {
				return err
			}
			return a.SetToken([]byte(token))
		})
	}
}

package main

import (
	"context"
	"fmt"
	"net"
	"sync"

	"kvca/bench/engine"
)

// worldEngines are simulated engines on ports of their own, in real time with a speed-up. close ends them.
type worldEngines struct {
	urls    []string
	servers []*engine.Server
	stop    context.CancelFunc
	serving sync.WaitGroup
}

func startWorldEngines(ctx context.Context, n int, cfg engine.ServerConfig) (*worldEngines, error) {
	e := &worldEngines{}
	ctx, e.stop = context.WithCancel(ctx)
	for i := range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			e.close()
			return nil, fmt.Errorf("open engine %d: %w", i, err)
		}
		s := engine.NewServer(cfg)
		e.urls, e.servers = append(e.urls, "http://"+l.Addr().String()), append(e.servers, s)
		e.serving.Go(func() { _ = engine.Serve(ctx, l, s) }) // whose failure every request notices
	}
	return e, nil
}

func (e *worldEngines) close() {
	e.stop()
	e.serving.Wait()
}

// agree returns an error if the engines' token counts differ from those in the answers.
func (e *worldEngines) agree(r *recording) error {
	var prompt, cached int
	for _, s := range e.servers {
		s.Inspect(func(e *engine.Engine) {
			st := e.Stats()
			prompt, cached = prompt+int(st.PromptTokens), cached+int(st.CachedTokens)
		})
	}
	if p, c := r.tokens(); p != prompt || c != cached {
		return fmt.Errorf("the engines counted %d prompt tokens, %d of them cached; the answers told %d and %d", prompt, cached, p, c)
	}
	return nil
}

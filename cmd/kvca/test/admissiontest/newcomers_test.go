package admissiontest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// crowd is one tenant's conversations, which need three times the KV cache of their engine. Its clients retry after a 429.
type crowd struct{ areAgents bool }

const (
	crowdClients      = 30
	crowdCacheTokens  = 100_000
	crowdPromptTokens = 10_000
	crowdAnswerTokens = 100
	crowdTurns        = 20
	crowdDuration     = 10 * time.Minute
	// One further client sends single prompts of largePromptTokens, a minute apart.
	largePromptTokens = 50_000
)

// crowdResult counts responses and 429s. mostRejections is the longest run of 429s for one request.
type crowdResult struct{ answers, largeAnswers, rejections, mostRejections int }

func TestStudyRunningConversationsLetNewcomersIn(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // as in runHere
	for _, areAgents := range []bool{false, true} {
		simtest.Test(t, func(t *testing.T) {
			// Every request gets its share of the 429s, which is a few in a row. A starved request
			// would get 17.
			const mostRejections = 8
			r := crowd{areAgents: areAgents}.play(t)
			if r.mostRejections > mostRejections || r.largeAnswers < 2 {
				t.Errorf("with agents %v: got %+v, want at most %d rejections in a row, and responses to the large prompts", areAgents, r, mostRejections)
			}
		})
	}
}

func (c crowd) play(t *testing.T) (r crowdResult) {
	network := simtest.NewNetwork(1)
	url, stop := startSmallFleet(network)
	defer stop()
	client := &http.Client{Transport: nodetest.NewTransport(network.Host("client"))}
	defer client.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(t.Context(), crowdDuration)
	defer cancel()

	var mu sync.Mutex
	// ask sends a request until it has a response, or the run ends.
	ask := func(d dice, req request, session string, answers *int) {
		for rejections := 1; ctx.Err() == nil; rejections++ {
			status := c.post(ctx, client, url, d, req, session)
			mu.Lock()
			switch status {
			case http.StatusOK:
				*answers++
			case http.StatusTooManyRequests:
				r.rejections++
				r.mostRejections = max(r.mostRejections, rejections)
			}
			mu.Unlock()
			time.Sleep(seconds(d.Float64()))
			if status == http.StatusOK {
				return
			}
		}
	}
	var clients sync.WaitGroup
	for i := range crowdClients {
		d := newDice(uint64(i), 0)
		clients.Go(func() {
			time.Sleep(time.Duration(i) * time.Minute / crowdClients)
			for ctx.Err() == nil {
				req, session := request{model: model, streams: true, text: d.text(crowdPromptTokens)}, d.text(4)
				for range crowdTurns {
					ask(d, req, session, &r.answers)
					req.history += message("user", req.text) + message("assistant", "done")
					req.text = d.text(50)
				}
			}
		})
	}
	clients.Go(func() {
		for d := newDice(0, 1); ctx.Err() == nil; {
			ask(d, request{model: model, streams: true, text: d.text(largePromptTokens)}, d.text(4), &r.largeAnswers)
			time.Sleep(time.Minute)
		}
	})
	clients.Wait()
	return r
}

// startSmallFleet starts one engine, and one node with the default queue timeout.
func startSmallFleet(network *simtest.Network) (url string, stop func()) {
	cfg := engine.ServerConfig{Model: model, Profile: engine.Profile70B, Ranks: 1, MaxModelLen: crowdCacheTokens}
	cfg.Profile.KVTokens = crowdCacheTokens
	e := must(nodetest.StartEngine(network.Host("gpu"), nodetest.EngineConfig{ServerConfig: cfg}))
	host := network.Host("gw")
	file := nodetest.NewConfig(host)
	file["backend"] = []string{e.URL}
	file["max_active"] = "auto"
	n := must(nodetest.Open(node.NewOn, host, nodetest.WriteFile("gw.yaml", file), nil, nil))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { n.Run(ctx) })
	time.Sleep(settleTime)
	return "http://" + host.IP().String() + nodetest.ClientPort, func() {
		cancel()
		running.Wait()
		e.Close()
	}
}

// post returns the status of a complete response, or 0.
func (c crowd) post(ctx context.Context, client *http.Client, url string, d dice, r request, session string) int {
	path, body := r.encode(d)
	req := must(http.NewRequestWithContext(ctx, http.MethodPost, url+path, strings.NewReader(body)))
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set(engine.AnswerTokensHeader, fmt.Sprint(crowdAnswerTokens))
	req.Header.Set(engine.TokensPerWriteHeader, fmt.Sprint(tokensPerWrite))
	if c.areAgents {
		req.Header.Set("X-Claude-Code-Session-Id", session)
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return 0
	}
	return resp.StatusCode
}

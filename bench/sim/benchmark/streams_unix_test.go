//go:build unix

package benchmark

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/proxy/backend"
)

const (
	streams       = 500
	streamTokens  = 150
	tokenInterval = 25 * time.Millisecond
	// engineVariable makes the test program the engine of BenchmarkStreams.
	engineVariable = "KVCA_TEST_STREAM_ENGINE"
)

// BenchmarkStreams reports the cores that 500 agents take at 40 tokens a second each, by this
// process's CPU time for each token. The engine is another process. Through KVCA, the node's time
// counts too.
func BenchmarkStreams(b *testing.B) {
	if os.Getenv(engineVariable) != "" {
		b.Fatal(serveStreams())
	}
	engine := startStreamEngine(b)
	b.Run("clients", func(b *testing.B) { driveStreams(b, engine) })
	b.Run("clients and node", func(b *testing.B) { driveStreams(b, startStreamNode(b, engine)) })
}

func driveStreams(b *testing.B, url string) {
	side, err := NewSide("side", backend.Config{URL: url})
	must(b, err)
	defer side.HTTP.CloseIdleConnections()
	bench, agents := Benchmark{Model: "m"}, shapes["agents"]
	agents.pause = 0 // all stream at once
	w := agents.workload(streams, two70B)
	var t tally
	before := cpuTime(b)
	for b.Loop() {
		play(b.Context(), bench.newClient(side), w, &t)
	}
	if t.failed > 0 {
		b.Fatalf("%d requests failed: %v", t.failed, t.errors.commonest().example)
	}
	b.ReportMetric((cpuTime(b)-before).Seconds()/float64(t.output)*streams/tokenInterval.Seconds(), "cores")
	b.ReportMetric(float64(t.output)/t.decodeTime.Seconds(), "tokens/s/stream")
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func startStreamEngine(b *testing.B) (url string) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(b, err)
	defer listener.Close()
	socket, err := listener.File()
	must(b, err)
	defer socket.Close()
	child := exec.CommandContext(b.Context(), os.Args[0], "-test.run=^$", "-test.bench=^BenchmarkStreams$")
	child.Env = append(os.Environ(), engineVariable+"=1")
	child.ExtraFiles = []*os.File{socket}
	must(b, child.Start())
	b.Cleanup(func() { _ = child.Wait() }) // it is killed
	return "http://" + listener.Addr().String()
}

// serveStreams serves on the inherited socket, with one of vLLM's events for each token.
func serveStreams() error {
	const token = `data: {"id":"chatcmpl-8f2a1c9d4b7e6a35","object":"chat.completion.chunk","created":1795977512,"model":"m",` +
		`"choices":[{"index":0,"delta":{"content":" word"},"logprobs":null,"finish_reason":null,"token_ids":null}]}` + "\n\n"
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	return http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			io.WriteString(w, `{"data":[{"id":"m"}]}`)
			return
		}
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "text/event-stream")
		for range streamTokens {
			io.WriteString(w, token)
			w.(http.Flusher).Flush()
			time.Sleep(tokenInterval)
		}
		fmt.Fprintf(w, `data: {"choices":[],"usage":{"prompt_tokens":16000,"completion_tokens":%d}}`+"\n\ndata: [DONE]\n\n", streamTokens)
	}))
}

func startStreamNode(b *testing.B, engine string) (url string) {
	settings, err := config.Load(config.Sources{Flags: map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {config.Off}, "backend": {engine},
	}})
	must(b, err)
	n, err := node.New(settings, slog.New(slog.DiscardHandler))
	must(b, err)
	ended := make(chan error, 1)
	go func() { ended <- n.Run(b.Context()) }()
	b.Cleanup(func() { must(b, <-ended) })
	must(b, n.WaitReady(b.Context(), 1))
	return n.ClientURL()
}

package node

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// waitLimit is the timeout of every wait in these tests. No wait should come near it.
const waitLimit = 20 * time.Second

// running is a node that runs in a test, and ends with it.
type running struct {
	*Node
	*simtest.RunningGateway
}

// standaloneSettings returns the settings of a node with free ports and no peers, unless flags
// override that.
func standaloneSettings(t *testing.T, flags map[string][]string) *config.Settings {
	t.Helper()
	given := map[string][]string{"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"off"}}
	for name, values := range flags {
		given[name] = values
	}
	s, err := config.Load(config.Sources{Flags: given})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// run starts a node on free ports.
func run(t *testing.T, flags map[string][]string) *running {
	t.Helper()
	return runWith(t, flags, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit})
}

// runWith is like run, but calls the node with the given client.
func runWith(t *testing.T, flags map[string][]string, client *http.Client) *running {
	t.Helper()
	s := standaloneSettings(t, flags)
	n, err := New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return startUntilReady(t, n, client)
}

// startUntilReady runs a node until the test ends, and returns when it is ready.
func startUntilReady(t *testing.T, n *Node, client *http.Client) *running {
	t.Helper()
	return &running{n, simtest.StartGateway(t, n, client)}
}

var simulated = map[string][]string{"simulate": {"2"}, "simulate-speed": {"100"}, "debug-headers": {"true"}}

// The stream is so slow that it lasts until the drain has begun.
func TestDrainLetsAStreamEnd(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	r := run(t, map[string][]string{"simulate": {"1"}, "simulate-speed": {"2"}})
	answer, stream := openStream(t, r, 600)
	defer answer.Body.Close()
	r.Stop()
	r.WaitForStatus(t, "/readyz", http.StatusServiceUnavailable)
	rest, err := io.ReadAll(stream)
	if err != nil || !bytes.Contains(rest, []byte("[DONE]")) {
		t.Errorf("the stream ended with %v and %q", err, rest)
	}
	if err := r.WaitForEnd(t); err != nil {
		t.Error(err)
	}
}

func TestDrainTimeoutDisconnectsAStream(t *testing.T) {
	longtest.SkipIfShort(t)
	r := run(t, map[string][]string{"simulate": {"1"}, "drain-timeout": {"50ms"}})
	answer, stream := openStream(t, r, 100_000)
	defer answer.Body.Close()
	r.Stop()
	if err := r.WaitForEnd(t); err != nil {
		t.Error(err)
	}
	if rest, err := io.ReadAll(stream); err == nil || !bytes.Contains(rest, []byte("shutting_down")) {
		t.Errorf("the stream ended with %v, want an error event and a cut", err)
	}
	if held := r.loads.Held(); held != 0 {
		t.Errorf("%d reservations are left", held)
	}
}

// openStream starts a stream with the given number of tokens, and reads its first bytes.
func openStream(t *testing.T, r *running, tokens int) (*http.Response, io.Reader) {
	t.Helper()
	body, _ := json.Marshal(map[string]any{
		"model": "sim", "stream": true, "max_tokens": tokens, "ignore_eos": true,
		"messages": []any{map[string]string{"role": "user", "content": "count"}},
	})
	answer, err := r.Client.Post(r.ClientURL()+"/v1/chat/completions", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	first := make([]byte, 16)
	if _, err := io.ReadFull(answer.Body, first); err != nil || answer.StatusCode != http.StatusOK {
		t.Fatalf("status %s, error %v", answer.Status, err)
	}
	return answer, answer.Body
}

func TestDrainDelayKeepsServing(t *testing.T) {
	inVirtualTime(t, map[string][]string{"drain-delay": {"1s"}}, func(t *testing.T, r *virtualNode) {
		r.Stop()
		r.WaitForStatus(t, "/readyz", http.StatusServiceUnavailable)
		if answer, text := r.Chat(t, aChat); answer.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", answer.Status, text)
		}
		if err := r.WaitForEnd(t); err != nil {
			t.Error(err)
		}
	})
}

func TestDrainDelayClosesKeepAliveConnections(t *testing.T) {
	inVirtualTime(t, map[string][]string{"drain-delay": {"2s"}}, func(t *testing.T, r *virtualNode) {
		if answer, _ := r.Chat(t, aChat); answer.Close {
			t.Error("the connection is closed before the drain")
		}
		r.Stop()
		r.WaitForStatus(t, "/readyz", http.StatusServiceUnavailable)
		if answer, text := r.Chat(t, aChat); answer.StatusCode != http.StatusOK || !answer.Close {
			t.Errorf("%s, closed %t: %s; want an answer that closes its connection", answer.Status, answer.Close, text)
		}
		if err := r.WaitForEnd(t); err != nil {
			t.Error(err)
		}
	})
}

func TestDrainAnswersAnAcceptedConnection(t *testing.T) {
	r := run(t, simulated)
	address := strings.TrimPrefix(r.ClientURL(), "http://")
	accepted, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	r.Stop()
	<-r.listeners.byFlag("listen").served // the port is closed
	r.Client = &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return accepted, nil }}}
	if answer, text := r.Chat(t, aChat); answer.StatusCode != http.StatusOK || !answer.Close {
		t.Errorf("%s, closed %t: %s; want an answer that closes its connection", answer.Status, answer.Close, text)
	}
	if err := r.WaitForEnd(t); err != nil {
		t.Error(err)
	}
}

func TestNodeWithoutBackendsTakesThemAtRunTime(t *testing.T) {
	longtest.SkipIfShort(t)
	other := run(t, simulated)
	r := run(t, nil)
	if answer, _ := r.Chat(t, aChat); answer.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("without backends: %s", answer.Status)
	}
	body := `{"id":"next","url":"` + other.ClientURL() + `"}`
	answer, err := r.Client.Post(r.AdminURL()+"/backends", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	r.WaitForStatus(t, "/readyz", http.StatusOK)
	if answer, text := r.Chat(t, aChat); answer.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", answer.Status, text)
	}
}

func TestErrorMentionsTheAddressInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, flag := range []string{"listen", "admin", "link", "gossip"} {
		flags := map[string][]string{"gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}}
		flags[flag] = []string{l.Addr().String()}
		if n, err := New(standaloneSettings(t, flags), slog.New(slog.DiscardHandler)); err == nil {
			n.Close()
			t.Errorf("--%s: no error", flag)
		} else if !strings.Contains(err.Error(), "--"+flag) || !strings.Contains(err.Error(), l.Addr().String()) {
			t.Errorf("--%s: error is %v", flag, err)
		}
	}
}

func TestNodeThatNeverRanLeaksNothing(t *testing.T) {
	for _, gossip := range []string{"off", "127.0.0.1:0"} {
		s := standaloneSettings(t, map[string][]string{"gossip": {gossip}, "link": {"127.0.0.1:0"}, "simulate": {"1"}})
		n, err := New(s, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		n.Close()
		n.Close()
	}
}

func TestInFlightWaitsForRunningHandlers(t *testing.T) {
	var v inFlight
	inside, leave := make(chan struct{}), make(chan struct{})
	h := v.track(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { close(inside); simtest.Receive(t, leave) }))
	var work sync.WaitGroup
	work.Go(func() { h.ServeHTTP(nil, nil) })
	simtest.Receive(t, inside)
	began := time.Now()
	v.wait(time.Millisecond)
	if time.Since(began) < time.Millisecond {
		t.Error("nobody was waited for")
	}
	close(leave)
	v.wait(waitLimit)
	work.Wait()
	if v.running.Load() != 0 {
		t.Errorf("%d inside", v.running.Load())
	}
}

// A platform may set OpenTelemetry variables to values that other programs support and KVCA does
// not.
func TestVariablesOfOtherProgramsDoNotKeepANodeFromServing(t *testing.T) {
	for name, value := range map[string]string{
		"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4317", "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc", "OTEL_EXPORTER_OTLP_TIMEOUT": "0",
		"OTEL_TRACES_EXPORTER": "otlp,console", "OTEL_TRACES_SAMPLER": "jaeger_remote", "OTEL_BSP_MAX_QUEUE_SIZE": "many",
		"KVCA_PORT": "tcp://10.0.0.1:8080", "KVCA_SERVICE_HOST": "10.0.0.1",
	} {
		t.Setenv(name, value)
	}
	s, err := config.Load(config.Sources{Env: os.LookupEnv, Flags: map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"off"}, "simulate": {"1"},
	}})
	if err != nil {
		t.Fatal(err)
	}
	var log lockedBuffer
	n, err := New(s, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	startUntilReady(t, n, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit}).WaitForStatus(t, "/readyz", http.StatusOK)
	if !strings.Contains(log.String(), "OTEL_EXPORTER_OTLP_PROTOCOL") {
		t.Errorf("the log does not say that there are no traces:\n%s", &log)
	}
}

// An alert can only detect the first rejected reload if the counter was exported as zero before.
func TestReloadsAreCountedFromTheStart(t *testing.T) {
	r := run(t, map[string][]string{"simulate": {"1"}})
	if n := testutil.CollectAndCount(r.Node.reloader.reloads); n != 2 {
		t.Errorf("%d series, want the series of ok and error", n)
	}
}

func TestEventsForUnknownBackendsCauseAWarning(t *testing.T) {
	var logs bytes.Buffer
	s := standaloneSettings(t, map[string][]string{"simulate": {"1"}, "events": {"sim-0=auto", "gpu-9=auto", "*=auto"}})
	n, err := New(s, slog.New(slog.NewTextHandler(&logs, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.addBackends(); err != nil {
		t.Fatal(err)
	}
	logs.Reset()
	n.kv.warnUnknownBackends()
	if got := logs.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "backends=gpu-9\n") {
		t.Errorf("logged %q", got)
	}
}

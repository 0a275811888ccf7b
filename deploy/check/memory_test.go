package check

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	apps "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"
)

// So many bodies of this size fill the chart's body budget.
const (
	largeBodies    = 17
	largeBodyBytes = 31_000_000
)

// The node runs without a control group, so its peak shows how much it would ask of one.
func TestLargeBodiesStayBelowTheChartsMemoryLimit(t *testing.T) {
	set := charted(t, nil)
	var bounds sizing
	if err := yaml.Unmarshal([]byte(settingsOf(t, set)), &bounds); err != nil {
		t.Fatal(err)
	}
	container := All[*apps.StatefulSet](set)[0].Spec.Template.Spec.Containers[0]
	limit := container.Resources.Limits.Memory().Value()
	environment := []string{} // with nil, the node would inherit the test's GOGC
	for _, e := range container.Env {
		if e.Name == "GOMEMLIMIT" {
			environment = append(environment, e.Name+"="+e.Value)
		}
	}
	video := `"video_url":{"url":"data:video/mp4;base64,` + strings.Repeat("AAAA", largeBodyBytes/4) + `"}`
	for name, c := range map[string]struct{ model, part string }{
		"plain":                  {"m", `"type":"video_url",` + video},
		"by an alias":            {"alias", `"type":"video_url",` + video},
		"by an alias, type last": {"alias", video + `,"type":"video_url"`},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			url, pid := serveAlone(ctx, t, environment,
				"--backend", engineThatAwaitsAll(ctx, t), "--alias", "alias=m", "--body-budget", bounds.BodyBudget, "--max-index-bytes", bounds.MaxIndexBytes)
			body := fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":[{%s}]}]}`, c.model, c.part)
			var clients sync.WaitGroup
			for range largeBodies {
				clients.Go(func() {
					if err := postUntilTaken(ctx, url+"/v1/chat/completions", body); err != nil {
						t.Error(err)
						cancel()
					}
				})
			}
			clients.Wait()
			peak := peakMemory(t, pid)
			t.Logf("at most %d MiB were resident, of %d MiB", peak>>20, limit>>20)
			if peak >= limit {
				t.Error("the node would have been killed")
			}
		})
	}
}

// maxCopyWait is how long a node lets a body wait while it parses others, as in proxy/request/intake.
const maxCopyWait = 5 * time.Second

// postUntilTaken sends a body again if the node refuses it after maxCopyWait, until ctx ends. A node with a full budget
// parses one body at a time, and on a busy machine all of them take longer than that. Any other refusal is an error.
// The engine answers only when the node holds all bodies at once, so a budget that is too small still fails the test.
func postUntilTaken(ctx context.Context, url, body string) error {
	for {
		start := time.Now()
		err := expectOK(ctx, http.MethodPost, url, body)
		if err == nil || !strings.Contains(err.Error(), `"gateway_busy"`) || time.Since(start) < maxCopyWait {
			return err
		}
	}
}

// engineThatAwaitsAll returns the URL of an engine that answers once it has read all large bodies.
func engineThatAwaitsAll(ctx context.Context, t *testing.T) string {
	var arrived atomic.Int32
	all := make(chan struct{})
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n, _ := io.Copy(io.Discard, r.Body); n >= largeBodyBytes {
			if arrived.Add(1) == largeBodies {
				close(all)
			}
			select {
			case <-all:
			case <-ctx.Done():
			}
		}
		io.WriteString(w, `{"data":[{"id":"m"}]}`)
	}))
	t.Cleanup(engine.Close)
	return engine.URL
}

// serveAlone runs a node on loopback until the test ends, and waits until it is ready.
func serveAlone(ctx context.Context, t *testing.T, environment []string, flags ...string) (url string, pid int) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	address := l.Addr().String()
	node := exec.CommandContext(t.Context(), program, append([]string{"serve", "--listen", address, "--admin", "127.0.0.1:0", "--gossip", "off"}, flags...)...)
	node.Env = environment
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Wait() }) // it is killed
	url = "http://" + address
	for expectOK(ctx, http.MethodGet, url+"/readiness", "") != nil {
		if ctx.Err() != nil {
			t.Fatal("the node did not become ready")
		}
		time.Sleep(20 * time.Millisecond)
	}
	return url, node.Process.Pid
}

func expectOK(ctx context.Context, method, url, body string) error {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d: %s", answer.StatusCode, text)
	}
	return err
}

// peakMemory is the most that a process has had resident, in bytes.
func peakMemory(t *testing.T, pid int) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	found := regexp.MustCompile(`VmHWM:\s*(\d+) kB`).FindSubmatch(status)
	if found == nil {
		t.Fatalf("no VmHWM in the status of process %d: %v", pid, err)
	}
	kB, _ := strconv.ParseInt(string(found[1]), 10, 64) // digits
	return kB << 10
}

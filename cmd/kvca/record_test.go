package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/observe/tap"
	"kvca/router/fleet"
)

func TestARecordingHasAllNodesAndNoSecrets(t *testing.T) {
	longtest.SkipIfShort(t)
	const turns = 6
	var trace bytes.Buffer
	secrets := []string{"confidential", "sk-private", "session-name", "127.0.0.1"}
	path := filepath.Join(t.TempDir(), "traffic.jsonl")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	inFleet(t, smallDemo(), func(ctx context.Context, f *demoFleet) {
		nodes := f.gateways[0].nodes
		if _, errs, code := kvca(t, "", "record", "--admin", nodes[0].AdminURL(), "--for", "1ms", "-o", path); code != 1 || !strings.Contains(errs, "no request") {
			t.Errorf("without traffic: exit code %d, %s", code, errs)
		}
		r := &recorder{admin: adminClient{base: nodes[0].AdminURL()}, notes: io.Discard, began: time.Now(), missed: make(map[string]int)}
		r.trace = recording.NewWriter(&trace, r.fleetOf)
		pollUntil := func(done func() bool) {
			for limit := bounded(t); !done(); time.Sleep(10 * time.Millisecond) {
				must(limit.Err())
				must(r.poll(true))
			}
		}
		pollUntil(func() bool { return len(r.trace.Cursors) == len(nodes) })
		start, _ := json.Marshal(r.trace.Cursors)
		question := fmt.Sprintf(`{"role":"user","content":%q}`, strings.Repeat("confidential ", 300))
		for i := range turns {
			messages := strings.Repeat(question+`,{"role":"assistant","content":"yes"},`, i) + question
			request, _ := http.NewRequestWithContext(ctx, "POST", nodes[i%len(nodes)].ClientURL()+"/v1/chat/completions", strings.NewReader(`{"model":"sim","messages":[`+messages+`]}`))
			request.Header, request.Close = http.Header{"Authorization": {"Bearer sk-private"}, "X-Session-Id": {"session-name"}}, true
			resp, err := http.DefaultClient.Do(request)
			must(err)
			io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}
		pollUntil(func() bool { return r.trace.Recorded == turns })
		must(r.trace.Flush())
		var batches map[string]*tap.Batch
		must(r.ask(ctx, "POST", "/record", bytes.NewReader(start), &batches))
		last := batches[nodes[0].Name()].Requests[1]
		for _, hash := range append(last.Chain, last.Marks[0].Hash, uint64(last.Session.Key)) {
			secrets = append(secrets, fmt.Sprint(hash), fmt.Sprintf("%x", hash))
		}
	})
	for _, secret := range secrets {
		if strings.Contains(trace.String(), secret) {
			t.Errorf("the trace has %q:\n%s", secret, &trace)
		}
	}
	if numbered := strings.Count(trace.String(), `"engine_number":`); numbered != turns {
		t.Errorf("%d of %d lines say which engine answered:\n%s", numbered, turns, &trace)
	}
	must(os.WriteFile(path, trace.Bytes()[:trace.Len()-9], 0o600))
	for command, want := range map[string][]string{
		"simulate --trace FILE":   {"truncated in line 6", "5 requests", "8 backends", "a cache of 400000 tokens"},
		"plan FILE --ttft-p90 5s": {"truncated", "simulation: unknown", "within 5s", "round-robin"},
		"plan FILE --json":        {`"engines_needed":1`},
		"plan FILE --model x":     {`want one of ["sim"]`},
		"plan FILE --html FILE":   {"is the recording"},
		"record -o FILE":          {"exists"},
	} {
		out, errs, _ := kvca(t, "", strings.Fields(strings.ReplaceAll(command, "FILE", path))...)
		for _, words := range want {
			if !strings.Contains(out+errs, words) {
				t.Errorf("%s does not say %q:\n%s%s", command, words, out, errs)
			}
		}
	}
}

// fullDisk fails every write with ENOSPC.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// recordUnderLoad records a node that rejects most requests, until it has rejected some. It returns
// the messages that kvca record printed.
func recordUnderLoad(t *testing.T, out io.Writer) (string, error) {
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.Method == http.MethodPost {
			time.Sleep(50 * time.Millisecond)
		}
		io.WriteString(w, `{"data":[{"id":"sim"}]}`)
	}))
	t.Cleanup(slow.Close)
	n := run(t, map[string][]string{"backend": {slow.URL}, "max-active": {"1"}, "queue-size": {"1"}})
	ctx, stop := context.WithCancel(bounded(t))
	defer stop()
	notes, ended := new(simtest.Log), make(chan error, 1)
	go func() {
		ended <- newApp(strings.NewReader(""), out, notes).RunContext(ctx, []string{"kvca", "record", "--admin", n.AdminURL(), "--for", "1d", "-o", "-"})
	}()
	for !strings.Contains(notes.String(), "for 24h") && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	var refused atomic.Bool
	for !refused.Load() && ctx.Err() == nil {
		var clients sync.WaitGroup
		for range 5 {
			clients.Go(func() {
				if answer, err := n.Client.Post(n.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(aChat)); err == nil {
					refused.CompareAndSwap(false, answer.StatusCode == http.StatusTooManyRequests)
					answer.Body.Close()
				}
			})
		}
		clients.Wait()
	}
	stop()
	err := <-ended
	return notes.String(), err
}

func TestANodeRecordsThePromptsEndAtAnyLength(t *testing.T) {
	longtest.SkipIfShort(t)
	const blockBytes = 256
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		io.WriteString(w, `{"data":[{"id":"sim"}]}`)
	}))
	t.Cleanup(engine.Close)
	n := run(t, map[string][]string{"backend": {engine.URL}, "block-size": {fmt.Sprint(blockBytes)}})
	var trace bytes.Buffer
	r := &recorder{admin: adminClient{base: n.AdminURL()}, notes: io.Discard, began: time.Now(), missed: make(map[string]int)}
	r.trace = recording.NewWriter(&trace, r.fleetOf)
	err := r.poll(true)
	for length := range 2 * blockBytes {
		body := fmt.Sprintf(`{"model":"sim","messages":[{"role":"system","content":"Be brief."},{"role":"user","content":"%03d%s"}]}`, length, strings.Repeat("?", length))
		answer, err := n.Client.Post(n.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, answer.Body)
		answer.Body.Close()
	}
	for limit := bounded(t); err == nil && r.trace.Recorded < 2*blockBytes; time.Sleep(10 * time.Millisecond) {
		err = errors.Join(limit.Err(), r.poll(true))
	}
	err = errors.Join(err, r.trace.Flush())
	if followUps := strings.Count(trace.String(), `"after"`); err != nil || followUps > 0 {
		t.Errorf("error %v, and %d new chats are recorded as follow-ups", err, followUps)
	}
}

func TestRefusedRequestsAreRecorded(t *testing.T) {
	longtest.SkipIfShort(t)
	var trace bytes.Buffer
	if notes, err := recordUnderLoad(t, &trace); err != nil || !strings.Contains(trace.String(), `"unanswered":"refused"`) || strings.Contains(notes, "of which 0") {
		t.Errorf("error %v, %s%s", err, notes, &trace)
	}
}

func TestAKilledRecordingOpensWithoutItsLastTwoMinutes(t *testing.T) {
	for _, name := range []string{"traffic.jsonl", "traffic.jsonl.gz"} {
		path := filepath.Join(t.TempDir(), name)
		out, closeOutput, err := createTrace(path, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer closeOutput()
		w := recording.NewWriter(out, func(string) recording.Fleet { return recording.Fleet{Engines: 1} })
		for now := time.Second; now <= 200*time.Second; now += time.Second {
			request := &tap.Request{Model: "m", Began: now, PromptTokens: 100, OutputTokens: 10}
			if _, err := w.Add(map[string]*tap.Batch{"a": {Now: now, Requests: []*tap.Request{request}}}, now); err != nil {
				t.Fatal(err)
			}
		}
		if text, errs, code := kvca(t, "", "simulate", "--trace", path); code != 0 || !strings.Contains(text+errs, "80 requests") {
			t.Errorf("%s: exit code %d, want 80 requests: %s%s", name, code, text, errs)
		}
	}
}

func TestRecordingOnAFullDiskReportsNoSuccess(t *testing.T) {
	longtest.SkipIfShort(t)
	if notes, err := recordUnderLoad(t, fullDisk{}); !errors.Is(err, syscall.ENOSPC) || strings.Contains(notes, "recorded") {
		t.Errorf("error %v, %s", err, notes)
	}
}

func TestRecordedFleetHasTheOffloadSizeAndTheFirstLayoutsPool(t *testing.T) {
	engineWith := func(layout fleet.Layout) backend.Status {
		tiers := fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers}
		return backend.Status{Health: "healthy", Models: []string{"m"}, CPUTierSize: 2, Capacity: fleet.Capacity{Kind: tiers, GPUTokens: 90_000, Layout: layout}}
	}
	linear := engineWith(fleet.Layout{BlockTokens: 512, Checkpoints: true, PoolTokens: 100_000, CheckpointTokens: 1536})
	for isMixed, other := range map[bool]backend.Status{false: linear, true: engineWith(fleet.Layout{BlockTokens: 16})} {
		r := recorder{listed: time.Now(), backends: []backend.Status{linear, other}}
		if f := r.fleetOf("m"); f.MixedLayouts != isMixed || f.PoolTokens != 100_000 || f.CPUTierSize != 2 {
			t.Errorf("mixed: %v, got %+v", isMixed, f)
		}
	}
}

package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"kvca/proxy/status/requestlog"
)

const aSlowRequest = `{"matched":1,"missing_nodes":["gw-2","gw-3"],"requests":[{"request_id":"ticket-4711","node":"gw-1",
	"model":"llama","result":"answered","status":200,"backend":"gpu-1","attempts":2,"failed_attempts":[{"backend":"gpu-2","status":503,"failure":"status","duration_ms":12}],
	"prompt_tokens":900,"cached_tokens":0,"output_tokens":null,"miss_cause":"evicted","missed_tokens":800,"duration_ms":9000,"first_token_ms":6600,"backlog":3,
	"held_ms":5000,"main_delay":"queue",
	"timeline":[{"stage":"queue","ms":6000},{"stage":"prefill","ms":600},{"stage":"decode","ms":2400}]}]}`

func TestRequestsPrintsTheTimelineAndNamesMissingNodes(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, aSlowRequest) }))
	defer node.Close()
	const want = `attempts     2
failed at    gpu-2 after 12 ms: status 503
tokens       900 prompt, 0 cached
cache miss   evicted: 800 tokens recomputed
held         5.0 s
backlog      3 waiting inside the engine
first token  6.6 s
took         9.0 s, main delay: queue
  queue      ####################..........    6.0 s
  prefill    ....................##........   600 ms
  decode     ......................########    2.4 s
`
	const missing = "Requests of gw-2, gw-3 are missing (stopped, restarted or not responding).\n"
	if out, errs, _ := kvca(t, "", "requests", "ticket-4711", "--admin", node.URL); !strings.HasSuffix(out, want) || errs != missing {
		t.Errorf("printed:\n%s%s", out, errs)
	}
}

func TestRequestListShowsHowLongTurnsWereQueued(t *testing.T) {
	var out strings.Builder
	list := &requestlog.List{Requests: []requestlog.Request{{RequestID: "a", Duration: 45_000, Held: 40_000, MainDelay: "queue"}}}
	if err := writeRequestList(&out, list, 80); err != nil || !strings.Contains(out.String(), "HELD\n") || !strings.Contains(out.String(), " 40.0 s\n") {
		t.Errorf("error %v, printed:\n%s", err, &out)
	}
}

func TestRequestListFitsTheTerminalAndKeepsTheMainDelay(t *testing.T) {
	id := strings.Repeat("f", 32)
	list := &requestlog.List{Requests: []requestlog.Request{{
		RequestID: id, Node: "kvca-7d9f8b6c5d-x2x7q", Model: "meta-llama/Llama-3.1-8B-Instruct", Tenant: "research", Backend: "10.0.12.17:8000",
		Result: "answered", Status: 200, PromptTokens: new(int64(900)), MissCause: "evicted", Duration: 19_000, FirstToken: 6600, MainDelay: "backlog",
	}}}
	for width := 40; width < 200; width++ {
		var out strings.Builder
		if err := writeRequestList(&out, list, width); err != nil {
			t.Fatal(err)
		}
		text := out.String()
		tooWide := slices.ContainsFunc(strings.Split(text, "\n"), func(line string) bool { return utf8.RuneCountInString(line) > width })
		lacksAt80 := width >= 80 && (!strings.Contains(text, id) || !strings.Contains(text, " 6.6 s "))
		if tooWide || lacksAt80 || !strings.Contains(text, " 19.0 s  backlog\n") || !strings.Contains(text, "NODE") {
			t.Fatalf("at %d columns:\n%s", width, text)
		}
	}
}

func TestEveryFlagOfRequestsFiltersAtTheNode(t *testing.T) {
	n := run(t, simulated)
	n.Chat(t, aChat)
	admin := "--admin=" + n.AdminURL()
	if out, errs, _ := kvca(t, "", "requests", admin, "--model", "sim"); !strings.Contains(out, " sim-") {
		t.Errorf("the list is:\n%s%s", out, errs)
	}
	for _, f := range requestFilters {
		out, errs, _ := kvca(t, "", "requests", admin, "--"+f.name, "nonsense")
		if out != "No recent request matches.\n" && !strings.Contains(errs, "is invalid: expected") {
			t.Errorf("--%s prints:\n%s%s", f.name, out, errs)
		}
	}
	if _, errs, code := kvca(t, "", "requests", admin, "--tenant=other", "unknown"); code != 1 || !strings.Contains(errs, "the other filters") {
		t.Errorf("an ID with a filter: exit code %d, %s", code, errs)
	}
	if _, errs, code := kvca(t, "", "requests", admin, "unknown"); code != 1 || !strings.Contains(errs, `"unknown" was found: its node may have stopped`) {
		t.Errorf("exit code %d, and %s", code, errs)
	}
}

func TestRequestListSaysWhenItCoversOnlyAPartOfTheTime(t *testing.T) {
	n := run(t, simulated)
	n.Chat(t, aChat)
	for flag, isPartial := range map[string]bool{"--since=24h": true, "--until=0s": true, "--since=0s": false, "--model=sim": false} {
		if _, errs, _ := kvca(t, "", "requests", "--admin="+n.AdminURL(), flag); strings.Contains(errs, "complete only since") != isPartial {
			t.Errorf("%s: %q", flag, errs)
		}
	}
}

package recording

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/accesslog"
	"kvca/proxy/status/observe/tap"
	"kvca/router/plan"
)

// writtenAccessLog returns an access log with a conversation of two turns, another with the same
// system prompt, a rejected chat, and three requests that do not count as demand.
func writtenAccessLog(t *testing.T, format string) string {
	cfg := accesslog.DefaultConfig()
	cfg.Path, cfg.Format = filepath.Join(t.TempDir(), "access.log"), format
	log, err := accesslog.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	chat := func(phase string, prompt, cached int64) observe.Record {
		return observe.Record{
			Method: http.MethodPost, Endpoint: "/v1/chat/completions", Model: "my model", Status: 200, Duration: time.Second, FirstByte: time.Second / 4, Streamed: true,
			PromptTokens: prompt, CachedTokens: cached, OutputTokens: 256, Decision: &plan.Decision{Backend: "a", Policy: "cost", Phase: phase},
		}
	}
	unanswered := func(method, endpoint string, status int, code string) observe.Record {
		return observe.Record{Method: method, Endpoint: endpoint, Model: "my model", Status: status, Code: code, BodyBytes: 4000, PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	}
	for i, r := range []observe.Record{
		unanswered("GET", "/v1/models", 200, ""), chat("bootstrap", 2048, 1024), chat("follow-up", 3000, 2288), chat("bootstrap", 1500, 1024),
		unanswered("POST", "/v1/embeddings", 200, ""), unanswered("POST", "/v1/chat/completions", 429, "rate_limit_exceeded"),
		unanswered("POST", "/v1/chat/completions", 429, "queue_full"),
	} {
		r.Began = time.Unix(int64(midnight+5*i), 0)
		log.Ended(&r)
	}
	if err := log.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(cfg.Path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func wantWarnings(t *testing.T, r *Recording, sentences ...string) {
	t.Helper()
	for _, sentence := range sentences {
		if !strings.Contains(strings.Join(r.Warnings, "\n"), sentence) {
			t.Errorf("want %q in %q", sentence, r.Warnings)
		}
	}
}

func TestTheGatewaysAccessLogIsRead(t *testing.T) {
	for _, format := range []string{accesslog.JSON, accesslog.Text} {
		r := mustRead(t, "time=2027-01-15T00:00:00Z level=INFO msg=serving\n"+writtenAccessLog(t, format), Options{})
		if len(r.Lines) != 4 || r.Model != "my model" || r.Fleet.Policy != "cost" {
			t.Fatalf("%s: %d lines of %q, warnings %q", format, len(r.Lines), r.Model, r.Warnings)
		}
		first, second, other, refused := r.Lines[0], r.Lines[1], r.Lines[2], r.Lines[3]
		if second.After != first.ID || sharedTokens(first, second) != 2304 || other.After != 0 || sharedTokens(first, other) != 1024 {
			t.Errorf("%s: the turns are %+v, %+v and %+v", format, first, second, other)
		}
		if first.TTFT != 250 || first.Duration != 1000 || refused.Unanswered != tap.Refused || refused.Input != 1000 || refused.Output != 256 {
			t.Errorf("%s: answered %+v, refused %+v", format, first, refused)
		}
		if first.Engine != 1 || other.Engine != 1 || refused.Engine != 0 {
			t.Errorf("%s: one backend has the numbers %d and %d, and none has %d", format, first.Engine, other.Engine, refused.Engine)
		}
		wantWarnings(t, r, "1 line (1) is skipped: not a line of the access log", "2 lines (2, 6) are skipped: not a request for a completion", "1 line (7) is skipped: rejected",
			"each node logs only its own requests")
	}
}

func TestRowsWithEmptyCellsAreCountedAndListed(t *testing.T) {
	r := mustRead(t, tableHeader+"1800000000,700,10\n1800000001,,10\n1800000002,700,\n,700,10\n1800000004,NULL,10\n1800000005,0,10\n1800000006,NaN,\n", Options{})
	if len(r.Lines) != 2 || r.Lines[1].Output != 10 {
		t.Errorf("%d lines, the last %+v", len(r.Lines), r.Lines[len(r.Lines)-1])
	}
	wantWarnings(t, r, "4 lines (3, 6, 7, ...) are skipped: no prompt tokens", "1 line (4) is without output tokens", "1 line (5) is skipped: no time")
}

func TestLinesOfALogThatAreNoRequestsAreSkipped(t *testing.T) {
	log := logFile(liteLLMLine)
	r := mustRead(t, `{"level":"info","msg":"started"}`+"\n"+log+`{"call_type":"aembedding"}`+"\n"+`{"startTime":17`+"\n"+log[:40], Options{})
	if len(r.Lines) != 3 {
		t.Errorf("%d lines", len(r.Lines))
	}
	wantWarnings(t, r, `1 line (1) is skipped: no "messages"`, "1 line (5) is skipped: no engine", "1 line (6) is skipped: no JSON", "truncated in line 7")
	if _, err := read(strings.NewReader(`{"text":"hi"}`), 0, Options{}); err == nil || !strings.Contains(err.Error(), "1 line (1) is skipped") {
		t.Errorf("without any request: %v", err)
	}
}

const burstGPTSessions = `Timestamp,Session ID,Elapsed time,Model,Request tokens,Response tokens,Total tokens,Log Type
100.0,a-1,4,GPT-4,1024,256,1280,Conversation log
101.0,,0,GPT-4,900,50,950,API log
102.0,b-2,3,GPT-4,1024,256,1280,Conversation log
130.0,a-1,5,GPT-4,1500,100,1600,Conversation log
160.0,a-1,5,GPT-4,700,100,800,Conversation log
`

func TestTurnsOfBurstGPTsSessionsContinueEachOther(t *testing.T) {
	l := mustRead(t, burstGPTSessions, Options{}).Lines
	if l[3].After != l[0].ID || l[4].After != l[3].ID || l[1].After != 0 || l[2].After != 0 || l[0].Duration != 4000 {
		t.Errorf("the lines are %+v, %+v, %+v, %+v and %+v", l[0], l[1], l[2], l[3], l[4])
	}
	if next, other, shortened := sharedTokens(l[0], l[3]), sharedTokens(l[0], l[2]), sharedTokens(l[3], l[4]); next != 1280 || other != 0 || shortened != 0 {
		t.Errorf("the next turn shares %d tokens, another session %d, and a shortened turn %d", next, other, shortened)
	}
}

func TestLogWithRedactedPromptsGuessesPrefixesFromCachedTokens(t *testing.T) {
	const line = `{"startTime": %d, "endTime": %d, "messages": [{"role": "user", "content": "redacted"}], ` +
		`"usage": {"prompt_tokens": %d, "completion_tokens": 10, "prompt_tokens_details": {"cached_tokens": %d}}}` + "\n"
	r := mustRead(t, fmt.Sprintf(line, 1760000000, 1760000001, 700, 0)+fmt.Sprintf(line, 1760000002, 1760000003, 1200, 640), Options{})
	if shared := sharedTokens(r.Lines[0], r.Lines[1]); shared != 640 {
		t.Errorf("the turns share %d tokens, want the 640 that were cached", shared)
	}
	wantWarnings(t, r, "guessed from their cached tokens")
}

func TestDamagedFirstLineOfALogIsSkipped(t *testing.T) {
	const line = `{"startTime": 1760000000, "prompt_tokens": 700, "completion_tokens": 10}` + "\n"
	for _, damaged := range []string{line[20:], line[:20] + "\n"} { // as left by tail -c, and by a crash
		r := mustRead(t, damaged+line+line, Options{})
		if len(r.Lines) != 2 {
			t.Errorf("%d requests follow %q, want 2", len(r.Lines), damaged)
		}
		wantWarnings(t, r, "1 line (1) is skipped: no JSON object")
	}
}

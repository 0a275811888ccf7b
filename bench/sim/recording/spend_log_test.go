package recording

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"kvca/proxy/status/observe/tap"
)

// spendRows are rows of LiteLLM_SpendLogs, under their header: two turns of a session, a failed
// request, an embedding, and a response from LiteLLM's own cache.
func spendRows(storesPrompts bool) [][]string {
	const day = "2026-12-01 14:00:"
	usage := func(cached int) string {
		return fmt.Sprintf(`{"usage_object": {"prompt_tokens_details": {"cached_tokens": %d}}}`, cached)
	}
	body := func(words int) string {
		if !storesPrompts {
			return "{}"
		}
		return fmt.Sprintf(`{"messages": [{"role": "user", "content": %q}]}`, strings.Repeat("sea ", words))
	}
	return [][]string{
		{"call_type", "prompt_tokens", "completion_tokens", "startTime", "endTime", "completionStartTime", "model", "model_group", "metadata", "cache_hit", "messages", "response", "session_id", "status", "proxy_server_request"},
		{"acompletion", "700", "10", day + "00", day + "01", day + "00.25", "hosted_vllm/m", "chat", usage(0), "False", "{}", "{}", "a", "success", body(700)},
		{"acompletion", "1200", "20", day + "02", day + "04", day + "04", "hosted_vllm/m", "chat", usage(640), "None", "{}", "{}", "a", "success", body(1200)},
		{"", "0", "0", day + "05", day + "05", "", "chat", "chat", `{"usage_object": null}`, "False", "{}", "{}", "b", "failure", body(300)},
		{"aembedding", "50", "0", day + "06", day + "07", day + "07", "hosted_vllm/m", "chat", "{}", "False", "{}", "{}", "c", "success", "{}"},
		{"acompletion", "700", "10", day + "08", day + "08", day + "08", "hosted_vllm/m", "chat", usage(0), "True", "{}", "{}", "d", "success", body(700)},
	}
}

func exportCSV(rows [][]string) string {
	var text strings.Builder
	csv.NewWriter(&text).WriteAll(rows)
	return text.String()
}

func exportJSON(rows [][]string) (text string) {
	for _, row := range rows[1:] {
		members := make(map[string]any)
		for i, cell := range row {
			switch name := rows[0][i]; {
			case cell == "":
				members[name] = nil
			case json.Valid([]byte(cell)):
				members[name] = json.RawMessage(cell)
			default:
				members[name] = cell
			}
		}
		line, _ := json.Marshal(members)
		text += string(line) + "\n"
	}
	return text
}

var spendExports = map[string]func([][]string) string{"CSV": exportCSV, "JSON": exportJSON}

func TestSpendLogWithoutPromptsHasTimesAndCachedTokens(t *testing.T) {
	for name, export := range spendExports {
		t.Run(name, func(t *testing.T) {
			r := mustRead(t, export(spendRows(false)), Options{})
			got := r.Model
			for _, l := range r.Lines {
				got += fmt.Sprintf(", %d+%d (%d cached) in %v and %v ms", l.Input, l.Output, l.Cached, l.TTFT, l.Duration)
			}
			if want := "chat, 700+10 (0 cached) in 250 and 1000 ms, 1200+20 (640 cached) in 0 and 2000 ms"; got != want || !r.HasCachedTokens {
				t.Errorf("got %s, want %s; HasCachedTokens is %v", got, want, r.HasCachedTokens)
			}
			if first, second := r.Lines[0], r.Lines[1]; sharedTokens(first, second) < 640 || first.FollowUp || !second.FollowUp {
				t.Errorf("want the second turn to continue the first: %+v, %+v", first, second)
			}
			wantWarnings(t, r, "each turn of a session is assumed", "is skipped: failed, and of unknown size, so the real demand was higher", "are skipped: no engine was asked")
		})
	}
}

func TestSpendLogWithPromptsHasPrefixesAndFailedRequests(t *testing.T) {
	for name, export := range spendExports {
		l := mustRead(t, export(spendRows(true)), Options{}).Lines
		if len(l) != 3 {
			t.Fatalf("%s: %d lines, want 3", name, len(l))
		}
		if shared := sharedTokens(l[0], l[1]); shared < 512 || l[2].Unanswered != tap.Failed || l[2].Input < 300 {
			t.Errorf("%s: %d tokens are shared, and the failed request is %+v", name, shared, l[2])
		}
	}
}

func TestSpendTableWithoutCachedTokensJoinsSessions(t *testing.T) {
	table := strings.ReplaceAll(exportCSV(spendRows(false)), "cached_tokens", "other")
	if l := mustRead(t, table, Options{}).Lines; sharedTokens(l[0], l[1]) < 640 {
		t.Errorf("the turns are %+v and %+v", l[0], l[1])
	}
	ownSessions := strings.Replace(table, ",a,", ",z,", 1) // LiteLLM generates a session ID for a request without one
	wantWarnings(t, mustRead(t, ownSessions, Options{}), "does not say which prompts share a prefix")
}

func TestPageOfSpendLogsIsRejectedWithAJqHint(t *testing.T) {
	for _, page := range []string{`{"data":[{"prompt_tokens":7}],"total":1}`, "{\n \"data\": []\n}"} {
		if _, err := read(strings.NewReader(page), 0, Options{}); err == nil || !strings.Contains(err.Error(), "jq -c '.data[]'") {
			t.Errorf("%s: %v", page, err)
		}
	}
}

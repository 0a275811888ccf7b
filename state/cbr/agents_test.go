package cbr

import (
	"fmt"
	"strings"
	"testing"

	"kvca/state/chain"
)

// prose returns about n bytes of text that is unique to the seed.
func prose(seed, n int) string {
	var sb strings.Builder
	for i := 0; sb.Len() < n; i++ {
		fmt.Fprintf(&sb, "Line %d of text %d says what it says. ", i*7919+seed, seed)
	}
	return sb.String()
}

// codexRequest returns a request as Codex sends it. turns is the conversation so far.
func codexRequest(session, request int, tools string, turns ...string) string {
	var items []string
	for i, text := range append([]string{prose(1, 4000)}, turns...) {
		role := []string{"developer", "user", "assistant"}[min(i, 1+(i+1)%2)]
		items = append(items, fmt.Sprintf(`{"type":"message","id":"msg_%d_%d","role":%q,"content":[{"type":"input_text","text":%q}]}`, session, i, role, text))
	}
	fields := []string{fmt.Sprintf(`"turn_id":"%d-%d"`, session, request), fmt.Sprintf(`"session_id":"%d"`, session), `"originator":"cli"`}
	fields = append(fields[request%3:], fields[:request%3]...) // the order varies, as in a hash map
	return fmt.Sprintf(`{"model":"coder","stream":true,"input":[%s],"tools":[%s],"tool_choice":"auto","parallel_tool_calls":true,"reasoning":{"summary":"auto"},"store":false,"prompt_cache_key":"%d","client_metadata":{%s}}`,
		strings.Join(items, ","), tools, session, strings.Join(fields, ","))
}

// claudeRequest returns a request as Claude Code sends it. It marks the newest message, and lists
// the user's texts.
func claudeRequest(session int, turns ...string) string {
	var messages, safeguards []string
	for i, text := range turns {
		mark := ""
		if i == len(turns)-1 {
			mark = `,"cache_control":{"type":"ephemeral"}`
		}
		messages = append(messages, fmt.Sprintf(`{"role":%q,"content":[{"type":"text","text":%q%s}]}`, []string{"user", "assistant"}[i%2], text, mark))
		if i%2 == 0 {
			safeguards = append(safeguards, fmt.Sprintf("%q", text))
		}
	}
	return fmt.Sprintf(`{"model":"coder","messages":[%s],"system":[{"type":"text","text":"x-anthropic-billing-header: cc_version=2.1.358.%03d;"},{"type":"text","text":%q}],"tools":[{"name":"read","description":%q}],"metadata":{"user_id":"%d"},"max_tokens":32000,"thinking":{"type":"adaptive","budget_tokens":%d},"safeguards":[{"texts":[%s]}],"stream":true}`,
		strings.Join(messages, ","), session, prose(1, 4000), prose(2, 2000), session, 1000*len(turns), strings.Join(safeguards, ","))
}

// The chains of two requests of a coding agent share the prefix that an engine would find in its
// cache.
func TestRequestsOfCodingAgentsShareWhatEnginesShare(t *testing.T) {
	a, b, c := prose(11, 1500), prose(12, 1500), prose(13, 1500)
	tools := fmt.Sprintf(`{"type":"function","name":"shell","description":%q}`, prose(3, 2000))
	for _, pair := range []struct {
		name          string
		ep            Endpoint
		first, second string
		least         float64 // the share of the shorter request's blocks
	}{
		{"Codex, next request", Responses, codexRequest(1, 1, tools, a), codexRequest(1, 2, tools, a, b, c), 1},
		{"Codex, new session", Responses, codexRequest(1, 1, tools, a), codexRequest(2, 1, tools, b), 0.75},
		{"Claude Code, next prompt", Messages, claudeRequest(1, a), claudeRequest(1, a, b, c), 1},
		{"Claude Code, new session", Messages, claudeRequest(1, a), claudeRequest(2, b), 0.75},
	} {
		first, second := chainOf(t, pair.ep, pair.first), chainOf(t, pair.ep, pair.second)
		shared := 0
		for shared < min(len(first), len(second)) && first[shared] == second[shared] {
			shared++
		}
		if shorter := min(len(first), len(second)); float64(shared) < pair.least*float64(shorter)-1 || shorter < 10 {
			t.Errorf("%s: %d of %d blocks are shared, want %.0f %%", pair.name, shared, shorter, 100*pair.least)
		}
	}
}

func chainOf(t *testing.T, ep Endpoint, body string) []uint64 {
	t.Helper()
	var h chain.Hasher
	h.Reset(chain.DeriveKey("test"), 512)
	if _, err := New().Encode(ep, []byte(body), nil, &h); err != nil {
		t.Fatalf("%v: %.300s", err, body)
	}
	return h.Hashes()
}

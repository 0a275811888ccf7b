package routingtest

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

const (
	traces = "../../../../bench/sim/trace/testdata/"
	// partRequests is the number of requests that a seed takes from a recorded trace.
	partRequests = 1500
	// longestTurn is in tokens. Release 0.10.0 leaves out longer turns, so their sessions would not be the same traffic.
	longestTurn = 131_072
)

// writeConversations writes a random range of consecutive requests from the chat trace, and returns
// the file's path.
func writeConversations(t *testing.T, seed uint64) string {
	lines, err := conversationLines()
	if err != nil {
		t.Fatal(err)
	}
	first := rand.New(rand.NewPCG(seed, 0)).IntN(len(lines) - partRequests)
	return simtest.WriteFile(t, "conversations.jsonl", strings.Join(lines[first:first+partRequests], ""))
}

// writeAgents writes random sessions of the coding agents, and returns the file's path.
func writeAgents(t *testing.T, seed uint64) string { return writeAgentSessions(t, seed, partRequests) }

// writeManyAgents is writeAgents with enough sessions to fill eight caches.
func writeManyAgents(t *testing.T, seed uint64) string {
	return writeAgentSessions(t, seed, 4*partRequests)
}

func writeAgentSessions(t *testing.T, seed uint64, requests int) string {
	sessions, err := agentSessions()
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, i := range rand.New(rand.NewPCG(seed, 0)).Perm(len(sessions)) {
		if len(lines) < requests {
			lines = append(lines, sessions[i]...)
		}
	}
	return simtest.WriteFile(t, "agents.jsonl", strings.Join(lines, ""))
}

// writeNewAgents writes the first four turns of 72 agents, in which sessions grow fastest.
func writeNewAgents(t *testing.T, seed uint64) string {
	const agents, linesOfEach = 72, 1 + 4 // a session's first line describes it
	sessions, err := agentSessions()
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, i := range rand.New(rand.NewPCG(seed, 0)).Perm(len(sessions)) {
		if len(lines) < agents*linesOfEach && len(sessions[i]) >= linesOfEach {
			lines = append(lines, sessions[i][:linesOfEach]...)
		}
	}
	return simtest.WriteFile(t, "agents.jsonl", strings.Join(lines, ""))
}

var conversationLines = sync.OnceValues(func() ([]string, error) { return readLines("mooncake_conversation.jsonl.gz") })

// agentSessions returns the lines of each session that has no turn above longestTurn.
var agentSessions = sync.OnceValues(func() (sessions [][]string, err error) {
	lines, err := readLines("agent_sessions.jsonl.gz")
	if err != nil {
		return nil, err
	}
	var names []string
	bySession := map[string][]string{}
	isLong := map[string]bool{}
	for _, line := range lines {
		var turn struct {
			Agent   string `json:"s"`
			In, Out int
		}
		if err := json.Unmarshal([]byte(line), &turn); err != nil {
			return nil, err
		}
		name, _, _ := strings.Cut(turn.Agent, "/")
		if bySession[name] == nil {
			names = append(names, name)
		}
		bySession[name] = append(bySession[name], line)
		isLong[name] = isLong[name] || turn.In+turn.Out > longestTurn
	}
	for _, name := range names {
		if !isLong[name] {
			sessions = append(sessions, bySession[name])
		}
	}
	return sessions, nil
})

// readLines returns the lines of a compressed trace, each with its line break.
func readLines(name string) ([]string, error) {
	file, err := os.Open(traces + name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(unzipped)
	return slices.Collect(strings.Lines(string(text))), err
}

package engine

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A user's message can contain a script that controls the model, so that an agent runs a session of
// several turns:
//
//	SCRIPT /tmp/session-1 read run write
//
// The engine responds with one tool call per step, in order, and then with text. It finds the
// current step by counting the tool results since the script, so it keeps no state and any engine
// can serve any turn. The directory holds the files of the tool calls, and also identifies the
// session. The step "long" is a text response that streams for minutes.
const scriptMark = "SCRIPT "

// longAnswer is the length of a long text in tokens, if the context has room for it.
const longAnswer = 100_000

// Turn is one request of a scripted session, without any of its text.
type Turn struct {
	Session  string `json:"session"` // the script's directory
	Model    string `json:"model"`
	Tools    int    `json:"tools"`    // that the client offers
	Messages int    `json:"messages"` // in the conversation so far
	Step     int    `json:"step"`     // tool results since the script
	Calls    string `json:"calls"`    // the tool that the response calls, "" for none
}

// scriptTools are the names under which agents offer tools for a step, in lower case.
var scriptTools = map[string][]string{
	"read":  {"read", "read_file", "view"},
	"write": {"write", "write_file"},
	"run":   {"bash", "shell", "exec_command", "shell_command", "run_shell_command"},
}

// follow sets up the response according to the last script in the conversation. Without a script,
// the response is text. It ignores max_tokens, because agents allow far more tokens than the
// response needs.
func (c *call) follow(w *generationRequest, messages []message, offered []tool) {
	if c.s.cfg.Turns == nil {
		return
	}
	w.maxTokens = 0
	turn := Turn{Model: w.model, Tools: len(offered), Messages: len(messages)}
	var steps []string
	for i, m := range slices.Backward(messages) {
		if m.Role == "tool" {
			turn.Step++
		}
		if _, order, found := strings.Cut(m.Content, scriptMark); found && m.Role == "user" {
			turn.Session, steps = readOrder(order)
			break
		}
		if i == 0 {
			return
		}
	}
	if turn.Step < len(steps) {
		if steps[turn.Step] == "long" {
			w.maxTokens = min(longAnswer, c.s.cfg.MaxModelLen-len(w.prompt))
		} else if t := toolFor(steps[turn.Step], offered); t != nil {
			w.tool, turn.Calls = t, t.Name
			w.arguments = scriptArguments(t.Schema, steps[turn.Step], turn)
		}
	}
	c.s.cfg.Turns(turn)
}

// readOrder parses a script's directory and steps. It ignores the text that agents put around the
// user's message.
func readOrder(order string) (folder string, steps []string) {
	order, _, _ = strings.Cut(order, "\n")
	words := strings.FieldsFunc(order, func(r rune) bool { return r <= ' ' || r == '"' || r == '<' })
	if len(words) == 0 {
		return "", nil
	}
	for _, word := range words[1:] {
		if word != "long" && scriptTools[word] == nil {
			break
		}
		steps = append(steps, word)
	}
	return words[0], steps
}

// toolFor finds the tool for a step. If the agent has no file tool, its shell tool is used.
func toolFor(step string, offered []tool) *tool {
	for _, names := range [][]string{scriptTools[step], scriptTools["run"]} {
		for i := range offered {
			if slices.Contains(names, strings.ToLower(offered[i].Name)) {
				return &offered[i]
			}
		}
	}
	return nil
}

// scriptArguments fills in the required arguments of a tool, guessing their meaning from their
// names.
func scriptArguments(schema json.RawMessage, step string, turn Turn) string {
	file, command := turn.Session+"/notes.txt", "cat notes.txt"
	if step == "write" {
		file = fmt.Sprintf("%s/step-%d-%d.txt", turn.Session, turn.Messages, turn.Step)
		command = "echo written > " + file
	}
	return fillSchema(schema, func(_ int, name string, kind any) any {
		switch lower := strings.ToLower(name); {
		case kind == "array":
			return []string{"sh", "-c", command}
		case kind == "boolean":
			return false
		case kind == "integer" || kind == "number":
			return 10_000 // a time-out in milliseconds, most often
		case strings.Contains(lower, "path") || strings.Contains(lower, "file"):
			return file
		case lower == "cmd" || lower == "command":
			return command
		default:
			return "step " + strconv.Itoa(turn.Step)
		}
	})
}

package accounttest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

const (
	chatPath      = "/v1/chat/completions"
	responsesPath = "/v1/responses"
	stampLine     = "Current time:"
)

// request is the body of a chat completion request, or of a Responses API request if it has Input.
type request struct {
	Model        string        `json:"model"`
	Instructions string        `json:"instructions,omitempty"`
	Messages     []wireMessage `json:"messages,omitempty"`
	Input        []wireMessage `json:"input,omitempty"`
	Previous     string        `json:"previous_response_id,omitempty"`
	Stream       bool          `json:"stream"`
	// AnswerBytes tells the fake engine roughly how long its response should be.
	AnswerBytes int `json:"seed"`
}

type wireMessage struct {
	Role    string     `json:"role"`
	Content []wirePart `json:"content"`
}

type wirePart struct {
	Type  string `json:"type"`
	Text  string `json:"text,omitempty"`
	Image string `json:"image_url,omitempty"`
}

func (m message) wire() wireMessage {
	parts := []wirePart{{Type: "text", Text: m.text}}
	if m.image != "" {
		parts = append([]wirePart{{Type: "image_url", Image: m.image}}, parts...)
	}
	return wireMessage{m.role, parts}
}

func (q *request) messages() (list []message) {
	for _, m := range append(q.Messages, q.Input...) {
		list = append(list, message{m.Role, m.Content[len(m.Content)-1].Text, m.Content[0].Image})
	}
	return list
}

var (
	answerText = regexp.MustCompile(`"content":"([^"]*)"`)
	responseID = regexp.MustCompile(`"id":"([^"]*)"`)
)

// converse sends all turns of a conversation.
func (w *world) converse(c *conversation) error {
	time.Sleep(c.start)
	var history []wireMessage
	previous := ""
	for _, t := range c.turns {
		time.Sleep(t.pause)
		system := c.system
		if c.stamp {
			system = fmt.Sprintf("%s %s\n%s", stampLine, time.Now().Format(time.RFC3339Nano), system)
		}
		history = append(history, t.message.wire())
		q, path, wanted := request{Model: "m", Messages: history, Stream: c.streams && !c.stored, AnswerBytes: c.answerBytes}, chatPath, answerText
		switch {
		case c.stored:
			q.Messages = nil
			q.Input = history[len(history)-1:]
			q.Instructions = system
			q.Previous = previous
			path = responsesPath
			wanted = responseID
		case system != "":
			q.Messages = append([]wireMessage{message{role: "system", text: system}.wire()}, history...)
		}
		body, _ := json.Marshal(q) // strings and numbers can't fail
		answer, err := read(w.client.Post(w.nodes[t.node]+nodetest.ClientPort+path, "application/json", bytes.NewReader(body)))
		if err != nil {
			return err
		}
		found := wanted.FindSubmatch(answer)
		if found == nil {
			return fmt.Errorf("want %v in the answer %s", wanted, answer)
		}
		previous = string(found[1])
		history = append(history, message{role: "assistant", text: previous}.wire())
	}
	return nil
}

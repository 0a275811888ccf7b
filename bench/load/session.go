package load

import (
	"encoding/json"
	"math/rand/v2"
	"strings"
	"time"
)

// Session is the plan of one conversation, or of an agent with its sub-agents. It has lengths and no text, so
// that it can be played many times with fresh words. Playing does not change it.
type Session []Turn

// NoTurn stands for the start of a session, where the index of a turn is expected.
const NoTurn = -1

// Turn is one request of a session.
type Turn struct {
	// After is the earlier turn whose answer this one waits for, or NoTurn. Pause passes after that answer.
	After int
	Pause time.Duration
	// Earliest is the least time from the start of the session.
	Earliest time.Duration
	// Continues is the earlier turn whose prompt and answer begin this prompt, or NoTurn. This turn waits for it too.
	Continues int
	// DroppedShare is the part of that answer, from 0 to 1, that the client does not repeat, such as reasoning.
	DroppedShare float64
	// System, unless it is empty, and User are the messages that this turn adds.
	System, User []Piece
	// AnswerTokens is the request's max_tokens, 0 for none.
	AnswerTokens int
	// Agent is the seed of the header X-Session-Id, 0 for no header.
	Agent uint64
}

// Piece is a part of a message. Pieces with the same Seed begin with the same words.
type Piece struct {
	Seed  uint64
	Bytes int
}

// AddTurn appends a turn that continues the last one.
func (s *Session) AddTurn(t Turn) {
	t.After = len(*s) - 1
	t.Continues = t.After
	*s = append(*s, t)
}

// spell returns the text of pieces. Another salt gives other words.
func spell(pieces []Piece, salt uint64) string {
	var text strings.Builder
	for _, p := range pieces {
		text.WriteString(Text(rand.New(rand.NewPCG(salt, p.Seed)), p.Bytes))
	}
	return text.String()
}

// transcript is what was said in one turn. Other turns may read it once done is closed.
type transcript struct {
	done     chan struct{}
	earlier  *transcript   // of the turn that it continues, or nil
	messages []byte        // that the turn added, as JSON, each with a comma behind it
	answer   *StreamAnswer // nil if the turn failed or was not sent
}

// write sets the messages: the earlier answer, and what the turn adds.
func (t *transcript) write(turn *Turn, salt uint64) {
	if t.earlier != nil {
		text := t.earlier.answer.Text
		text = strings.ToValidUTF8(text[int(turn.DroppedShare*float64(len(text))):], "")
		if text == "" {
			text = "OK" // some chat templates refuse an empty message
		}
		t.addMessage("assistant", text)
	}
	if len(turn.System) > 0 {
		t.addMessage("system", spell(turn.System, salt))
	}
	t.addMessage("user", spell(turn.User, salt))
}

func (t *transcript) addMessage(role, content string) {
	t.messages = append(t.messages, `{"role":"`+role+`","content":`...)
	t.messages = append(t.messages, jsonString(content)...)
	t.messages = append(t.messages, "},"...)
}

// appendPrompt appends all messages from the start of the conversation.
func (t *transcript) appendPrompt(body []byte) []byte {
	if t.earlier != nil {
		body = t.earlier.appendPrompt(body)
	}
	return append(body, t.messages...)
}

func jsonString(text string) []byte {
	quoted, _ := json.Marshal(text) // strings can't fail
	return quoted
}

package load

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
)

// Requests returns the source of one client's requests, as they go over the wire. A request is
// valid until the next call, and nil when none is left.
type Requests func() (next func() []byte)

// Same sends one body again and again.
func Same(body []byte) Requests {
	request := Request(body)
	return func() func() []byte {
		return func() []byte { return request }
	}
}

// List sends each body once, in order.
func List(bodies [][]byte) Requests {
	var taken atomic.Int64
	next := func() []byte {
		if n := int(taken.Add(1)); n <= len(bodies) {
			return Request(bodies[n-1])
		}
		return nil
	}
	return func() func() []byte { return next }
}

// WithKey adds an API key to requests that never run out.
func (r Requests) WithKey(key string) Requests {
	return func() func() []byte {
		next := r()
		return func() []byte {
			return bytes.Replace(next(), []byte("\r\n"), []byte("\r\nAuthorization: Bearer "+key+"\r\n"), 1)
		}
	}
}

// serialFormat numbers a prompt. It comes first, so that no two prompts share a block.
const serialFormat = "prompt %013d "

// DistinctBody is the body of the k-th request of Distinct, from 1.
func DistinctBody(model string, n int, k int64, seed uint64) []byte {
	text := Text(rand.New(rand.NewPCG(seed, 1)), max(n-160, 1))
	return body(model, false, []string{message("user", fmt.Sprintf(serialFormat+"%x %s", k, seed, text))})
}

// FollowUp returns the next turn's body: the given body's messages, a response and a question.
func FollowUp(body []byte, answer, question string) []byte {
	more := "," + message("assistant", answer) + "," + message("user", question) + "]}"
	return append(bytes.TrimSuffix(bytes.Clone(body), []byte("]}")), more...)
}

// Distinct sends count distinct prompts of about n bytes. Prompts of different seeds differ too, so
// a seed separates one run from another.
func Distinct(model string, n int, count int64, seed uint64) Requests {
	return numbered(DistinctBody(model, n, 0, seed), count)
}

// FollowUps sends a follow-up of each prompt that Distinct sends.
func FollowUps(model string, n int, count int64, seed uint64) Requests {
	return numbered(FollowUp(DistinctBody(model, n, 0, seed), "An answer.", "And then?"), count)
}

// NewChats sends a chat endlessly, each time with a different beginning, so that no block is
// cached.
func NewChats(chat []byte) Requests {
	return numbered(prependText(chat, fmt.Sprintf(serialFormat, 0)), math.MaxInt64)
}

// numbered sends the body of prompt 0 again and again, with another number each time.
func numbered(body []byte, count int64) Requests {
	var taken atomic.Int64
	return func() func() []byte {
		request := Request(body)
		serial := request[bytes.Index(request, fmt.Appendf(nil, serialFormat, 0)):]
		return func() []byte {
			n := taken.Add(1)
			if n > count {
				return nil
			}
			copy(serial, fmt.Sprintf(serialFormat, n))
			return request
		}
	}
}

// growingTurns is the length of a growing conversation.
const growingTurns = 20

// lastGrowing numbers the growing conversations of this process, since fake backends identify them
// by number.
var lastGrowing atomic.Int64

// Growing sends conversations that grow in 20 turns from half to one and a half times n bytes, or a
// little more where n is too small for that many messages. Each starts as a new prompt.
//
// There is one conversation per client, and they are at different turns. The next loop continues
// where the last one stopped, so each loop must have exactly that many clients.
func Growing(model string, n int, stream bool, clients int, seed uint64) Requests {
	turns := growingBodies(model, n, stream, seed)
	type conversation struct{ number, turn int }
	open := make([]conversation, clients)
	for i := range open {
		open[i] = conversation{int(lastGrowing.Add(1)), i % growingTurns}
	}
	var taken atomic.Int64
	return func() func() []byte {
		c := &open[taken.Add(1)%int64(clients)]
		return func() []byte {
			if c.turn == growingTurns {
				*c = conversation{number: int(lastGrowing.Add(1))}
			}
			c.turn++
			return Request(Marked(turns[c.turn-1], c.number))
		}
	}
}

// growingBodies returns the turns of one conversation.
func growingBodies(model string, n int, stream bool, seed uint64) [][]byte {
	r := rand.New(rand.NewPCG(seed, uint64(n)))
	turns := [][]byte{Chat(model, n/2, stream, seed)}
	for len(turns) < growingTurns {
		last := turns[len(turns)-1]
		size := n/2 + n*len(turns)/(growingTurns-1)
		text := Text(r, max(size-len(FollowUp(last, "", "")), 2))
		escapes := len(strconv.Quote(text)) - len(text) - len(`""`)
		text = text[:len(text)-escapes]
		turns = append(turns, FollowUp(last, text[:len(text)/2], text[len(text)/2:]))
	}
	return turns
}

var words = strings.Fields(`the of and a to in is that it was for on are with as at be this from have or by one had not but
what all were when we there can an your which their said if do will each about how up out them then she many some so these would
other into has more her two like him see time could no make than first been its who now people my made over did down only way find
use may water long little very after words called just where most know harbour morning window letter copper seldom beneath orchard`)

// Text returns n bytes of words that depend only on r, with a line break about every ninth word.
func Text(r *rand.Rand, n int) string {
	var b strings.Builder
	b.Grow(n + 16)
	for b.Len() < n {
		b.WriteString(words[r.IntN(len(words))])
		if r.IntN(9) == 0 {
			b.WriteString(".\n")
		} else {
			b.WriteByte(' ')
		}
	}
	return b.String()[:n]
}

// message is one element of messages.
func message(role, content string) string {
	return `{"role":"` + role + `","content":` + strconv.Quote(content) + `}`
}

func body(model string, stream bool, messages []string) []byte {
	head := `{"model":` + strconv.Quote(model) + `,"max_tokens":160,"temperature":0.7,`
	if stream {
		head += `"stream":true,"stream_options":{"include_usage":true},`
	}
	return []byte(head + `"messages":[` + strings.Join(messages, ",") + `]}`)
}

const (
	systemBytes = 1024
	turnBytes   = 4096
)

// Chat is the body of a chat of about n bytes: one question where it is short,
// else a conversation with turns of 4 kB.
func Chat(model string, n int, stream bool, seed uint64) []byte {
	r := rand.New(rand.NewPCG(seed, uint64(n)))
	if n < systemBytes+turnBytes {
		return body(model, stream, []string{message("user", Text(r, max(n-160, 1)))})
	}
	messages := []string{message("system", Text(r, systemBytes))}
	roles := [...]string{"user", "assistant"}
	turns := (n - systemBytes) / turnBytes
	turns -= 1 - turns%2 // the last one is the user's
	for i := range turns {
		messages = append(messages, message(roles[i%2], Text(r, (n-systemBytes)/turns-64)))
	}
	return body(model, stream, messages)
}

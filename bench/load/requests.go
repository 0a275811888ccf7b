package load

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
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

// FollowUp is what comes after a body: its messages, an answer and a question.
func FollowUp(body []byte, answer, question string) []byte {
	more := "," + message("assistant", answer) + "," + message("user", question) + "]}"
	return append(bytes.TrimSuffix(bytes.Clone(body), []byte("]}")), more...)
}

// Distinct sends count prompts of about n bytes of which no two are the same.
// seed tells one run from another: prompts of different seeds differ too.
func Distinct(model string, n int, count int64, seed uint64) Requests {
	return numbered(DistinctBody(model, n, 0, seed), count)
}

// FollowUps sends a follow-up of each prompt that Distinct sends.
func FollowUps(model string, n int, count int64, seed uint64) Requests {
	return numbered(FollowUp(DistinctBody(model, n, 0, seed), "An answer.", "And then?"), count)
}

// NewChats sends a chat without end, each time with another start, so that no block is known.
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

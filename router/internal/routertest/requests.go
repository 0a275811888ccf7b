package routertest

import (
	"math/rand/v2"

	"kvca/internal/room"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/session"
)

// Request names messages as the encoder would: each is marked at its end.
func Request(phase cbr.Phase, messages ...string) *router.Request {
	var h chain.Hasher
	h.Reset(chain.Key{K0: 1, K1: 2}, 512)
	for _, m := range messages {
		h.Write([]byte(m))
		h.Mark()
	}
	return &router.Request{Model: "m", Phase: phase, Chain: h.Hashes(), Marks: h.Marks(), Bytes: h.Bytes()}
}

// Text is n bytes that only this seed gives.
func Text(seed, n int) string {
	r := rand.New(rand.NewPCG(uint64(seed), 3))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte('a' + r.IntN(26))
	}
	return string(b)
}

// NeedingSlot returns a first turn that SetMaxActive limits.
func NeedingSlot(prompt string) *router.Request {
	req := Request(cbr.Bootstrap, prompt)
	req.NeedsSlot = true
	return req
}

// OfRank is NeedingSlot with a priority, for an answer of up to 300 tokens.
func OfRank(rank room.Priority, prompt string) *router.Request {
	req := NeedingSlot(prompt)
	req.Rank = rank
	req.MaxOutputTokens = 300
	return req
}

// AgentRequest returns a turn of a named session.
func AgentRequest(key int, phase cbr.Phase, messages ...string) *router.Request {
	r := Request(phase, messages...)
	r.Session = router.Session{Key: session.Key(key), Agent: true}
	return r
}

// Chat is a conversation of turns of 2 kB that names no session.
type Chat struct {
	User     int
	messages []string
}

// NewChat begins the conversation of a user.
func NewChat(user int, system string) *Chat { return &Chat{user, []string{system}} }

// Next returns the next turn.
func (c *Chat) Next() *router.Request {
	phase := cbr.Bootstrap
	if len(c.messages) > 1 {
		phase = cbr.FollowUp
		c.messages = append(c.messages, "an answer")
	}
	c.messages = append(c.messages, Text(1000*c.User+len(c.messages), 2000))
	req := Request(phase, c.messages...)
	req.Conversation = session.Key(c.User + 1)
	return req
}

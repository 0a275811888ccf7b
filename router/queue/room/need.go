package room

import (
	"cmp"
	"math/bits"
	"sort"
	"time"
)

// Priority is where a request's priority class stands among the classes of all tenants that use the same engines. Its
// values are part of the peer protocol.
type Priority uint8

// The priorities.
const (
	Alone  Priority = iota // there is no other tenant or end user
	Equal                  // all tenants have the same class
	First                  // the highest of several classes
	Middle                 // there are higher and lower classes
	Last                   // the lowest of several classes
)

// Classes is the set of priority classes, from 0 to 15, of some tenants. The zero value is empty.
type Classes struct {
	bits       uint16
	hasSeveral bool // there is more than one tenant
}

// With adds the class of another tenant.
func (c Classes) With(class int) Classes { return Classes{c.bits | 1<<class, c.bits != 0} }

// PriorityOf returns the priority of a class among these classes.
func (c Classes) PriorityOf(class int) Priority {
	hasEarlier, hasLater := c.bits&(1<<class-1) != 0, c.bits>>(class+1) != 0
	switch {
	case hasEarlier && hasLater:
		return Middle
	case hasEarlier:
		return Last
	case hasLater:
		return First
	case c.hasSeveral:
		return Equal
	}
	return Alone
}

// LastPriority returns the priority of the lowest of these classes.
func (c Classes) LastPriority() Priority { return c.PriorityOf(max(bits.Len16(c.bits)-1, 0)) }

// Length is the length of a prompt, in bytes of CBR. It is not an amount of memory, which Size.NeedOn and Engine.NeedOf
// calculate.
type Length int64

// Need is what a request would take of an engine.
type Need struct {
	// Prompt is the KV memory for the prompt, in whole blocks and with recurrent states, but without what it shares
	// with running requests. Answer is the memory that is kept free for the responses to grow into.
	Prompt, Answer int64
	// Length is the length of the whole prompt. Prefill is the part of that length that is not cached.
	Length  Length
	Prefill int64
	// Sequences counts the request's choices or inputs, each of which takes a slot. 0 means one.
	Sequences int64
	// Priority decides how much capacity the request leaves free for others.
	Priority Priority
	// IsAgent says that the request comes from an agent, whose later requests will need the cache of the engine that it
	// goes to.
	IsAgent bool
	// WaitsForRoom turns NeedsNoRoom off. A scheduler sets it while agents are starving other requests.
	WaitsForRoom bool
}

// IsMostlyCached reports whether the engine has more than half of the prompt cached, and computes the rest itself.
func (n Need) IsMostlyCached() bool { return n.Prefill > 0 && !n.isMostlyNew() }

func (n Need) isMostlyNew() bool { return 2*Length(n.Prefill) >= n.Length }

// BehindPrefix returns the need on an engine whose running requests already have a prefix of the prompt. That prefix
// takes no further memory, and need not be computed.
func (n Need) BehindPrefix(prefix Length) Need {
	n.Prompt = max(n.Prompt-int64(prefix), 0)
	n.Prefill = min(n.Prefill, int64(max(n.Length-prefix, 0)))
	return n
}

// MayJoinAnyQueue reports whether the request may wait inside an engine, however full that is, while another engine has
// capacity. That requires that no other priority class is affected, and that the engine has most of the prompt cached.
// If there is only one tenant, it is also true of every request of an agent, which might evict several other agents on
// the engine with capacity.
func (n Need) MayJoinAnyQueue() bool {
	isLoneAgent := n.Priority == Alone && n.IsAgent && n.Prefill > 0
	return isLoneAgent || (n.Priority == Alone || n.Priority == Equal) && n.IsMostlyCached()
}

// NeedsNoRoom reports whether the request may join the engine's own queue even while all engines are full. That is true
// of an agent's request on the engine that has most of its prompt cached, if there is only one tenant. Queueing it in
// the gateway would benefit no other tenant, and its cache might be evicted meanwhile. A request that has lost its
// cache does wait, because it would evict other agents.
func (n Need) NeedsNoRoom() bool {
	return n.Priority == Alone && n.IsAgent && n.IsMostlyCached() && !n.WaitsForRoom
}

// Urgent returns the need of a request that may use all headroom.
func (n Need) Urgent() Need {
	n.Priority = First
	return n
}

// prefillDelay is how many seconds a queued request falls behind its tenant's other requests for each second of its
// prefill. This approximates shortest job first.
const prefillDelay = 30

// Precedence returns the argument of waitlist.HeadStart for a request whose prefill takes the given time. It falls from
// 1 towards 0.
func Precedence(prefill, maxWait time.Duration) float64 {
	most := max(maxWait/2, 1).Seconds()
	return most / (most + prefillDelay*prefill.Seconds())
}

// Size describes a request independently of any engine.
type Size struct {
	// Length is the length of the prompt. HasMedia says that a part of it is a fixed guess for images or audio.
	Length   Length
	HasMedia bool
	// Limit is the client's limit for each response, in tokens, or 0 for none.
	Limit int64
	// Sequences is at least 1.
	Sequences int64
	Priority  Priority
	Forecast  Forecast
	// BytesPerToken is the model's ratio, above 0. KnowsBytesPerToken says that it was measured, and is not a default.
	BytesPerToken      float64
	KnowsBytesPerToken bool
	// IsLenient books the likely size of the request on an engine that FailsWhenFull, instead of its largest possible
	// size. It is set without --max-active, where a request must not wait without good cause.
	IsLenient bool
}

// Layout describes how an engine allocates its KV memory. With the zero value, a sequence takes exactly its length.
type Layout struct {
	// BlockTokens is the unit in which memory is allocated.
	BlockTokens int
	// StateTokens is the size of the recurrent state that each sequence of a hybrid model has, as a number of tokens.
	StateTokens int
	// HasWindows and FailsWhenFull are as in Engine. Sequences share no memory on an engine that FailsWhenFull.
	HasWindows, FailsWhenFull bool
	// ContextTokens is the memory of an engine that FailsWhenFull.
	ContextTokens int
}

// Overhead returns the memory that a sequence takes beyond its length, on average: its state, and the empty half of its
// last block.
func (l Layout) Overhead(bytesPerToken float64) int64 {
	return int64(float64(l.StateTokens+l.BlockTokens/2) * bytesPerToken)
}

// NeedOn returns the request's need on an engine that has none of its prompt. The caller must set Need.Prefill.
func (s *Size) NeedOn(l Layout) Need {
	switch {
	case l.FailsWhenFull && s.IsLenient:
		return s.price(l, s.mostPromptTokens(), s.likelyAnswerTokens(l))
	case l.FailsWhenFull:
		return s.price(l, s.mostPromptTokens(), max(float64(s.Limit), s.Forecast.MostTokens))
	}
	return s.price(l, s.promptTokens(), s.Forecast.PeakTokens)
}

// likelyAnswerTokens returns twice the longest recent response, within the client's limit. Many clients specify a limit
// that they never reach. So the limit itself is used only before any response of the job has ended, only up to
// unknownTokens, and only if it is below half of the context.
func (s *Size) likelyAnswerTokens(l Layout) float64 {
	tokens, limit := 2*s.Forecast.MostTokens, limitOrInfinity(s.Limit)
	switch {
	case s.Forecast.Seconds > 0:
		return min(tokens, limit)
	case limit < float64(l.ContextTokens)/2:
		return min(unknownTokens, limit)
	}
	return min(tokens, unknownTokens, limit)
}

// HeldOn is like NeedOn, but returns the mean memory over the request's duration, which counts toward its tenant's
// share.
func (s *Size) HeldOn(l Layout) Need { return s.price(l, s.promptTokens(), s.Forecast.HeldTokens) }

// AnswerMemory returns the memory that the request's responses have added once they have textBytes of text in total.
// They first fill the prompt's last block.
func (s *Size) AnswerMemory(l Layout, textBytes int64) int64 {
	return s.price(l, s.promptTokens(), float64(textBytes)/s.BytesPerToken/float64(s.Sequences)).Answer
}

// SharableMemory returns the most memory that the request can share with other requests, which is its prompt's full
// blocks.
func (s *Size) SharableMemory(l Layout) int64 {
	block := int64(max(l.BlockTokens, 1))
	return int64(float64(int64(s.promptTokens())/block*block) * s.BytesPerToken)
}

// TrueLength is Length, corrected by the measured size of the tenant's media.
func (s *Size) TrueLength() Length { return Length(s.promptTokens() * s.BytesPerToken) }

// TruePrefill corrects an amount of prefill by the measured size of the tenant's media.
func (s *Size) TruePrefill(prefill int64) int64 {
	return int64(float64(prefill) * s.promptTokens() * s.BytesPerToken / float64(max(s.Length, 1)))
}

// promptTokens estimates the prompt's tokens. For text it uses the model's ratio, so that all requests count a shared
// prefix alike.
func (s *Size) promptTokens() float64 {
	if s.HasMedia && s.Forecast.TokensPerByte > 0 {
		return float64(s.Length) * s.Forecast.TokensPerByte
	}
	return float64(s.Length) / s.BytesPerToken
}

// mostPromptTokens returns an upper estimate of the prompt's tokens. Without measurements it counts one token per byte,
// or per two bytes if IsLenient. The next image may be larger than the few that were seen so far. So after n prompts
// with media, the largest ratio gets a margin of 1/n: 100 % after one prompt, and 10 % after ten.
func (s *Size) mostPromptTokens() float64 {
	unknown := 1.0
	switch {
	case s.HasMedia:
	case s.KnowsBytesPerToken:
		unknown = 1 / s.BytesPerToken
	case s.IsLenient:
		unknown = 0.5
	}
	most := s.Forecast.MostTokensPerByte
	if s.HasMedia {
		most += most / float64(max(s.Forecast.MeasuredPrompts, 1))
	}
	return float64(s.Length) * cmp.Or(most, unknown)
}

// price converts tokens into memory, in whole blocks. A request's sequences share the blocks before the prompt's last
// one. Each sequence has its own copy of the rest, and its own state.
func (s *Size) price(l Layout, promptTokens, answerTokens float64) Need {
	prompt, block := max(int64(promptTokens), 1), int64(max(l.BlockTokens, 1))
	inLastBlock := (prompt-1)%block + 1
	shared := prompt - inLastBlock
	if l.FailsWhenFull {
		shared *= s.Sequences
	}
	bytes := func(tokens int64) int64 { return int64(float64(tokens) * s.BytesPerToken) }
	return Need{
		Prompt:    bytes(shared + s.Sequences*(block+int64(l.StateTokens))),
		Answer:    bytes(s.Sequences * ((inLastBlock + int64(answerTokens) - 1) / block * block)),
		Length:    s.Length,
		Sequences: s.Sequences,
		Priority:  s.Priority,
	}
}

// Context is one request's part of an engine's memory.
type Context struct {
	// Chain has the hashes of the prompt's blocks. It must not change while the context is in Contexts.
	Chain []uint64
	// PromptMemory and AnswerMemory are Need.Prompt and Need.Answer on an engine that runs no other request.
	PromptMemory, AnswerMemory int64
	// Windows is zero unless the engine HasWindows.
	Windows Windows
}

// Contexts sums up the memory of the requests that one node runs on one engine. It has a refcount for each block of
// their prompts. The zero value is empty.
type Contexts struct {
	users            map[uint64]int32 // by block
	repeatedBlocks   int64
	prompts, answers int64
	windows          Windows
}

// Add counts a context until Remove.
func (c *Contexts) Add(x *Context) {
	if c.users == nil {
		c.users = make(map[uint64]int32)
	}
	for _, block := range x.Chain {
		others := c.users[block]
		c.users[block] = others + 1
		c.repeatedBlocks += int64(min(others, 1))
	}
	c.prompts += x.PromptMemory
	c.answers += x.AnswerMemory
	c.windows.Add(x.Windows, 1)
}

// PaidByOthers returns how many blocks of an added context's chain are charged to other contexts, if each block is
// divided equally among its users.
func (c *Contexts) PaidByOthers(chain []uint64) (blocks float64) {
	for _, block := range chain {
		users := c.users[block]
		if users <= 1 {
			break
		}
		blocks += 1 - 1/float64(users)
	}
	return blocks
}

// Remove undoes Add.
func (c *Contexts) Remove(x *Context) {
	for _, block := range x.Chain {
		if others := c.users[block] - 1; others > 0 {
			c.users[block] = others
			c.repeatedBlocks--
		} else {
			delete(c.users, block)
		}
	}
	c.prompts -= x.PromptMemory
	c.answers -= x.AnswerMemory
	c.windows.Add(x.Windows, -1)
}

// SharedBlocks returns how many leading blocks of a chain are in memory for these contexts.
func (c *Contexts) SharedBlocks(chain []uint64) int {
	return sort.Search(len(chain), func(i int) bool { return c.users[chain[i]] == 0 })
}

// Sums returns Engine.Prompts and Engine.Answers. A block that several prompts have counts once.
func (c *Contexts) Sums(blockSize int) (prompts, answers int64) {
	return c.prompts - c.repeatedBlocks*int64(blockSize), c.answers
}

// Windows returns Engine.Windows.
func (c *Contexts) Windows() Windows { return c.windows }

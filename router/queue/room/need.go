package room

import (
	"cmp"
	"math/bits"
	"sort"
	"time"
)

// Priority is where a request's class stands among those of the tenants that use the same engines. Its values are part of the
// peer protocol.
type Priority uint8

// The priorities.
const (
	Alone  Priority = iota // there is no other tenant or end user
	Equal                  // all others have the same class
	First                  // all others are later
	Middle                 // some are earlier, and some later
	Last                   // all others are earlier
)

// Classes has the classes of some tenants, 0 to 15. The zero value has none.
type Classes struct {
	bits       uint16
	hasSeveral bool // tenants
}

// With adds the class of another tenant.
func (c Classes) With(class int) Classes { return Classes{c.bits | 1<<class, c.bits != 0} }

// PriorityOf returns the priority of a class beside these.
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

// LastPriority returns the priority of the last of these classes.
func (c Classes) LastPriority() Priority { return c.PriorityOf(max(bits.Len16(c.bits)-1, 0)) }

// Length is the length of a prompt, in bytes of CBR. It is no amount of memory: Size.NeedOn and Engine.NeedOf work that out.
type Length int64

// Need is what a request would take of an engine.
type Need struct {
	// Prompt is the KV memory for its prompt: whole blocks and states, without what it shares with running requests. Answer is
	// the memory that is kept free for its answers to grow into.
	Prompt, Answer int64
	// Length is that of its whole prompt. Prefill is the part of that length which is not cached.
	Length  Length
	Prefill int64
	// Sequences counts its choices or inputs, each of which takes a slot. 0 stands for one.
	Sequences int64
	// Priority decides how much it leaves free for other requests.
	Priority Priority
	// IsAgent says that it is an agent's turn, whose later turns will need the cache of the engine that it goes to.
	IsAgent bool
	// WaitsForRoom switches NeedsNoRoom off. A scheduler sets it while such turns shut other requests out.
	WaitsForRoom bool
}

// IsMostlyCached reports whether the engine has over half of the prompt, and computes the rest itself.
func (n Need) IsMostlyCached() bool { return n.Prefill > 0 && !n.isMostlyNew() }

func (n Need) isMostlyNew() bool { return 2*Length(n.Prefill) >= n.Length }

// BehindPrefix returns the need on an engine whose running requests have the first so many bytes of the prompt. Those take no further
// memory, and need not be computed.
func (n Need) BehindPrefix(prefix Length) Need {
	n.Prompt = max(n.Prompt-int64(prefix), 0)
	n.Prefill = min(n.Prefill, int64(max(n.Length-prefix, 0)))
	return n
}

// MayJoinAnyQueue reports whether the request may wait inside an engine however full that is, while another has room. Keeping it out
// would cost a cache, and keep no order that a higher priority needs. That holds for a prompt that the engine mostly has. Where no
// other tenant has a share to keep, it also holds for each turn of an agent: on an engine with room it might evict several others.
func (n Need) MayJoinAnyQueue() bool {
	isLoneAgent := n.Priority == Alone && n.IsAgent && n.Prefill > 0
	return isLoneAgent || (n.Priority == Alone || n.Priority == Equal) && n.IsMostlyCached()
}

// NeedsNoRoom reports whether the request may join the engine's queue even while all engines are full. That is the turn of a lone tenant's
// agent on the engine that has most of its prompt. Holding it back would keep no order that anybody needs, and its cache would age.
// A turn that has lost its cache does wait, since it would evict others from a full fleet.
func (n Need) NeedsNoRoom() bool {
	return n.Priority == Alone && n.IsAgent && n.IsMostlyCached() && !n.WaitsForRoom
}

// Urgent returns the need of a request that may use the headroom of all classes.
func (n Need) Urgent() Need {
	n.Priority = First
	return n
}

// prefillDelay is by how many seconds a waiter falls behind its tenant's others for each second of its prefill.
const prefillDelay = 30

// Precedence is the argument of waitlist.HeadStart for a waiter with so much prefill. It falls from 1 towards 0.
func Precedence(prefill, maxWait time.Duration) float64 {
	most := max(maxWait/2, 1).Seconds()
	return most / (most + prefillDelay*prefill.Seconds())
}

// Size is what a request asks of any engine.
type Size struct {
	// Length is that of its prompt. HasMedia says that a part of it is a fixed guess for pictures or sound.
	Length   Length
	HasMedia bool
	// Limit is the client's for each answer, in tokens; 0 is none.
	Limit int64
	// Sequences is at least 1.
	Sequences int64
	Priority  Priority
	Forecast  Forecast
	// BytesPerToken is its model's, above 0. It is an assumption unless an answer has taught it.
	BytesPerToken      float64
	KnowsBytesPerToken bool
	// IsLenient prices it on an engine that FailsWhenFull by what it will probably take, and not by the most that it may. That is for a
	// gateway without --max-active, where no request may wait without good cause.
	IsLenient bool
}

// Layout is how an engine hands out its KV memory. The zero value takes just what is needed.
type Layout struct {
	// BlockTokens is the step in which a sequence takes memory.
	BlockTokens int
	// StateTokens is what each sequence of a hybrid model takes beside its tokens.
	StateTokens int
	// HasWindows and FailsWhenFull are as in Engine. The sequences of an engine that fails share nothing.
	HasWindows, FailsWhenFull bool
	// ContextTokens is the memory of an engine that FailsWhenFull.
	ContextTokens int
}

// Overhead returns the memory that a sequence takes beyond its length, on average: its state, and the empty half of its last block.
func (l Layout) Overhead(bytesPerToken float64) int64 {
	return int64(float64(l.StateTokens+l.BlockTokens/2) * bytesPerToken)
}

// NeedOn returns the request's need on an engine that has nothing of it. Its Prefill is left to the caller.
func (s *Size) NeedOn(l Layout) Need {
	switch {
	case l.FailsWhenFull && s.IsLenient:
		return s.price(l, s.mostPromptTokens(), s.likelyAnswerTokens(l))
	case l.FailsWhenFull:
		return s.price(l, s.mostPromptTokens(), max(float64(s.Limit), s.Forecast.MostTokens))
	}
	return s.price(l, s.promptTokens(), s.Forecast.PeakTokens)
}

// likelyAnswerTokens is twice the longest recent answer, within the client's limit. Many clients name a limit that they never reach. So it
// is believed only until an answer of their job has ended, up to unknownTokens, and if it is below half of the context.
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

// HeldOn is NeedOn with the memory that the request holds on average over its time, for which its tenant pays.
func (s *Size) HeldOn(l Layout) Need { return s.price(l, s.promptTokens(), s.Forecast.HeldTokens) }

// AnswerMemory returns the memory that the request's answers have added once they have so many bytes of text in all. They first fill
// the prompt's last block.
func (s *Size) AnswerMemory(l Layout, textBytes int64) int64 {
	return s.price(l, s.promptTokens(), float64(textBytes)/s.BytesPerToken/float64(s.Sequences)).Answer
}

// SharableMemory returns the most memory that the request can share with others: the blocks that its prompt fills.
func (s *Size) SharableMemory(l Layout) int64 {
	block := int64(max(l.BlockTokens, 1))
	return int64(float64(int64(s.promptTokens())/block*block) * s.BytesPerToken)
}

// TrueLength is Length, corrected by the size that the tenant's media have had.
func (s *Size) TrueLength() Length { return Length(s.promptTokens() * s.BytesPerToken) }

// TruePrefill corrects so much prefill by the size that the tenant's media have had.
func (s *Size) TruePrefill(prefill int64) int64 {
	return int64(float64(prefill) * s.promptTokens() * s.BytesPerToken / float64(max(s.Length, 1)))
}

// promptTokens goes by the model's ratio for a text, so that all requests count a shared prefix alike.
func (s *Size) promptTokens() float64 {
	if s.HasMedia && s.Forecast.TokensPerByte > 0 {
		return float64(s.Length) * s.Forecast.TokensPerByte
	}
	return float64(s.Length) / s.BytesPerToken
}

// mostPromptTokens takes each byte for a token while nothing says better, or two if it IsLenient. A prompt's length says nothing of the size of its pictures,
// and the next may be larger than the few so far. So the largest of n such prompts gets a margin of 1/n: 100 % after one, and 10 % after ten.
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

// price counts whole blocks. The sequences share those before the prompt's last, and each has the rest and a state of its own.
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

// Contexts sums up the requests that one node runs on one engine. It has an entry for each block of their prompts. The
// zero value has none.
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

// PaidByOthers returns how many blocks of an added context's chain the other contexts pay for, if all users of a block pay alike.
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

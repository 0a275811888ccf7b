package ticket

import "sync/atomic"

// point is one place in a prompt, as the length of all before it.
type point struct{ bytes, tokens int64 }

// ruler has the places in one prompt whose tokens are known, in their order. The first is its start, and the last its end.
//
// It converts a place in the prompt from bytes to tokens. Tokens are not spread evenly: prose has about 5 bytes a token, JSON 2,
// and an image counts as 4,096 bytes whether it has 250 tokens or 4,000.
//
// Say instructions of 5,000 bytes and a record of 4,000 have 3,000 tokens. Spread evenly, 1,667 would belong to the instructions.
// If the record is 2.5 times as dense, they have 1,000. Once the engine has reported a hit of 992 tokens on these instructions,
// that count is used.
type ruler struct {
	points [maxPoints]point
	count  int
}

// maxPoints are the start, a shared prefix, the hit, the previous turn, its answer, and the end.
const maxPoints = 6

func newRuler(end point) ruler { return ruler{points: [maxPoints]point{1: end}, count: 2} }

// around returns the index of the last point before the end that has at most so many bytes.
func (r *ruler) around(bytes int64) (i int) {
	for i+2 < r.count && r.points[i+1].bytes <= bytes {
		i++
	}
	return i
}

// add inserts a point, unless its place is known already or it contradicts another. It reports whether it did.
func (r *ruler) add(p point) bool {
	i := r.around(p.bytes)
	before, after := r.points[i], r.points[i+1]
	if r.count == maxPoints || p.bytes <= before.bytes || p.bytes >= after.bytes || p.tokens < before.tokens || p.tokens > after.tokens {
		return false
	}
	copy(r.points[i+2:], r.points[i+1:r.count])
	r.points[i+1] = p
	r.count++
	return true
}

// tokensAt returns the tokens before a byte. Between two points, the text behind that byte is taken to have density times as many tokens
// per byte as the text before it.
func (r *ruler) tokensAt(bytes int64, density float64) int64 {
	i := r.around(bytes)
	before, after := r.points[i], r.points[i+1]
	if bytes >= after.bytes {
		return after.tokens
	}
	head, tail := float64(max(bytes-before.bytes, 0)), density*float64(after.bytes-bytes)
	return before.tokens + int64(float64(after.tokens-before.tokens)*head/(head+tail))
}

// splitAt returns the tokens from p to the next point, and how many those would be at the density of the text before p.
// Their ratio is the density for which tokensAt gives p. Both are 0 if p is not between two points, or too few tokens lie before it to tell.
func (r *ruler) splitAt(p point) densitySample {
	i := r.around(p.bytes)
	before, after := r.points[i], r.points[i+1]
	if p.bytes <= before.bytes || p.bytes >= after.bytes || p.tokens-before.tokens < minMissTokens/2 {
		return densitySample{}
	}
	ifEven := float64(after.bytes-p.bytes) * float64(p.tokens-before.tokens) / float64(p.bytes-before.bytes)
	return densitySample{float64(after.tokens - p.tokens), ifEven}
}

const (
	// countedPrompts is the size of a tokenCounts, at 8 bytes each.
	countedPrompts = 1 << 15
	// An entry has a prompt's tokens and those of its answer in so many bits, below the top of its hash.
	promptBits = 22
	answerBits = 18
)

// tokenCounts remembers by a hash what engines have counted for this node: the length of a prompt or a prefix, and that of an answer.
// A collision forgets the older count. It takes no lock.
type tokenCounts [countedPrompts]atomic.Uint64

// put ignores the hash 0, and a prompt of over 4 million tokens.
func (c *tokenCounts) put(hash uint64, prompt, answer int64) {
	const bits = promptBits + answerBits
	if hash != 0 && prompt < 1<<promptBits {
		c[hash%countedPrompts].Store(hash>>bits<<bits | uint64(prompt)<<answerBits | uint64(min(max(answer, 0), 1<<answerBits-1)))
	}
}

// get returns zeros for a hash that is unknown.
func (c *tokenCounts) get(hash uint64) (prompt, answer int64) {
	const bits = promptBits + answerBits
	if hash == 0 {
		return 0, 0
	}
	entry := c[hash%countedPrompts].Load()
	if entry>>bits != hash>>bits {
		return 0, 0
	}
	return int64(entry >> answerBits % (1 << promptBits)), int64(entry % (1 << answerBits))
}

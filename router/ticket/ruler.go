package ticket

import "sync/atomic"

// point is a position in a prompt, given as the number of bytes and the number of tokens before it.
type point struct{ bytes, tokens int64 }

// ruler converts a position in one prompt from bytes to tokens. It uses piecewise linear interpolation between the
// points whose token counts are known, like https://numpy.org/doc/1.18/reference/generated/numpy.interp.html. The
// points are sorted. The first is the start of the prompt, and the last is its end.
//
// One ratio for the whole prompt would be too inaccurate. Prose has about 5 bytes per token, JSON has about 2, and an
// image counts as 4,096 bytes whether it has 250 tokens or 4,000.
//
// For example, instructions of 5,000 bytes and a data record of 4,000 bytes have 3,000 tokens together. At a uniform
// density, the instructions would have 1,667 tokens. If the record is 2.5 times as dense, they have 1,000. Once the
// engine has reported a hit of 992 tokens on these instructions, the ruler uses that count.
type ruler struct {
	points [maxPoints]point
	count  int
}

// maxPoints allows for the start, the ends of a shared prefix, the hit, the previous turn and its response, and the end
// of the prompt.
const maxPoints = 6

func newRuler(end point) ruler { return ruler{points: [maxPoints]point{1: end}, count: 2} }

// around returns the index of the point that starts the segment in which a byte offset lies. It never returns the last
// point.
func (r *ruler) around(bytes int64) (i int) {
	for i+2 < r.count && r.points[i+1].bytes <= bytes {
		i++
	}
	return i
}

// add inserts a point, and reports whether it did so. It rejects the point if the ruler is full, the byte offset is
// already known, or the token count contradicts a neighboring point.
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

// tokensAt returns the number of tokens before a byte offset. Within the offset's segment, it assumes that the text
// after the offset has density times as many tokens per byte as the text before it. A density of 1 gives plain linear
// interpolation.
func (r *ruler) tokensAt(bytes int64, density float64) int64 {
	i := r.around(bytes)
	before, after := r.points[i], r.points[i+1]
	if bytes >= after.bytes {
		return after.tokens
	}
	head, tail := float64(max(bytes-before.bytes, 0)), density*float64(after.bytes-bytes)
	return before.tokens + int64(float64(after.tokens-before.tokens)*head/(head+tail))
}

// splitAt measures the density for which tokensAt would return p. The sample has the number of tokens from p to the
// next point, and the number that this text would have if it were as dense as the text before p. The sample is zero if
// p is not strictly inside a segment, or if too few tokens precede p in that segment.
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
	// countedPrompts is the number of entries in tokenCounts, each of 8 bytes.
	countedPrompts = 1 << 15
	// An entry has the top bits of the hash, then promptBits for the prompt's tokens, and then answerBits for the
	// response's tokens.
	promptBits = 22
	answerBits = 18
)

// tokenCounts is a lock-free, direct-mapped hash table of the token counts that engines have reported to this node. An
// entry has the length of a prompt or prefix, and the length of the response. A collision overwrites the older entry.
type tokenCounts [countedPrompts]atomic.Uint64

// put stores the counts under a hash. It ignores the hash 0, and a prompt of more than about 4 million tokens.
func (c *tokenCounts) put(hash uint64, prompt, answer int64) {
	const bits = promptBits + answerBits
	if hash != 0 && prompt < 1<<promptBits {
		c[hash%countedPrompts].Store(hash>>bits<<bits | uint64(prompt)<<answerBits | uint64(min(max(answer, 0), 1<<answerBits-1)))
	}
}

// get returns the counts for a hash, or zeros if the hash is unknown.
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

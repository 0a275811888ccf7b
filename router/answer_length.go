package router

const (
	// defaultOutputTokens is the length of an answer until one has ended: a chat's reply.
	defaultOutputTokens = 300
	// outputMemory is over about how many answers their length is averaged. Lengths vary widely.
	outputMemory = 128
	// maxOutputTokens is more than any answer has. A greater count is a fault of the engine.
	maxOutputTokens = 1 << 18
)

// learnOutput learns from an answer of so many tokens, with the client's limit or 0. An answer that a low
// limit has cut off says nothing of the others.
func (m *model) learnOutput(tokens, limit int64) {
	cutOff := limit > 0 && tokens >= limit
	if !cutOff || float64(limit) >= m.outputTokens.or(defaultOutputTokens) {
		m.outputTokens.add(float64(tokens), outputMemory)
	}
}

// expectedOutput is how many tokens the request's answer is expected to have.
func (m *model) expectedOutput(req *Request) float64 {
	if req.Work != WorkAnswer {
		return 0
	}
	tokens := m.outputTokens.or(defaultOutputTokens)
	if req.MaxOutputTokens > 0 {
		return min(tokens, float64(req.MaxOutputTokens))
	}
	return tokens
}

// contextBytes is what the request adds to each step halfway through its answer, in bytes of CBR.
func (m *model) contextBytes(req *Request) float64 {
	if req.Work != WorkAnswer {
		return 0
	}
	return float64(req.Bytes) + m.expectedOutput(req)*m.bytesPerToken()/2
}

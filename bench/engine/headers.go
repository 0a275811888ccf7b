package engine

import (
	"slices"
	"strconv"
	"strings"
)

// These headers tell a server what a gateway can't know of a request. Numbers are cut to the range from 0 to the model's length.
const (
	// OwnerHeader is the Request.Owner of a chat, a completion or an embedding. It counts only if ServerConfig.Owners has it.
	OwnerHeader = "X-Sim-Owner"
	// AnswerTokensHeader is after how many tokens a chat or a completion stops, unless max_tokens is lower.
	AnswerTokensHeader = "X-Sim-Answer-Tokens"
	// PictureTokensHeader is how many tokens a chat's pictures add at the end of its prompt.
	PictureTokensHeader = "X-Sim-Picture-Tokens"
	// TokensPerWriteHeader is how many tokens of a stream are sent together after the first, which saves CPU.
	TokensPerWriteHeader = "X-Sim-Tokens-Per-Write"
	// HiddenTokensHeader is how many tokens at the start of a streamed chat are reasoning, which only the usage shows.
	HiddenTokensHeader = "X-Sim-Hidden-Tokens"
	// BufferedTokensHeader is how many tokens at the end of a streamed chat are a tool call, which comes in one event.
	BufferedTokensHeader = "X-Sim-Buffered-Tokens"
	// HoldRoleHeader, with any value, sends a chat's role with its first visible token, as Ollama does.
	HoldRoleHeader = "X-Sim-Hold-Role"
	// DeferredMillisHeader is for how many milliseconds others pass a request, as while vLLM waits for its adapter or grammar.
	DeferredMillisHeader = "X-Sim-Deferred-Millis"
)

// headerTokens returns the number in a header, or 0.
func (c *call) headerTokens(name string) int {
	text := c.r.Header.Get(name)
	if text == "" {
		return 0
	}
	n, _ := strconv.Atoi(text)
	return min(max(n, 0), c.s.cfg.MaxModelLen)
}

// labelJobs copies the headers that matter while the jobs run.
func (c *call) labelJobs(jobs []*job) {
	owner := c.r.Header.Get(OwnerHeader)
	if !slices.Contains(c.s.cfg.Owners, owner) {
		owner = ""
	}
	for _, j := range jobs {
		j.req.Owner = owner
		j.tokensPerWrite = c.headerTokens(TokensPerWriteHeader)
		j.silence = c.readSilence()
		j.sent = j.silence.hidden * tokenBytes
	}
}

// appendPicture adds n tokens. The text before them has the picture's address, so their blocks differ by picture.
func (t tokens) appendPicture(n int) tokens {
	return t.appendText(strings.Repeat("<im>", n))
}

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
	}
}

// appendPicture adds n tokens. The text before them has the picture's address, so their blocks differ by picture.
func (t tokens) appendPicture(n int) tokens {
	return t.appendText(strings.Repeat("<im>", n))
}

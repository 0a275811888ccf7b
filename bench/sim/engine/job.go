package engine

import (
	"encoding/json"
	"strconv"
	"strings"

	"kvca/state/ring"
)

// job is one answer being generated: what was asked for, what will be said, and how far it has come.
type job struct {
	index  int
	name   string // by which an abort finds it; "" for none
	prompt tokens
	answer message
	text   string // answer.Content
	lead   int    // bytes of the first token
	length int    // tokens of the answer
	finish string // OpenAI's word for why it ends
	req    Request
	digest uint64 // of the prompt, the model and the cache salt

	tokensPerWrite int     // see TokensPerWriteHeader
	silence        silence // which tokens a stream keeps from the client

	// Of a leg of a split request.
	transferParams json.RawMessage // the answer's kv_transfer_params
	prefillCached  *int            // the prefill engine's cached tokens, which the usage names in place of this engine's

	// The rest is a copy of the ticket, made when the handler looks.
	produced, cached   int
	started, done, bad bool // bad: the engine has rejected it for lack of cache
	sent               int  // bytes of text already streamed
	told               int  // tokens whose ids have been streamed
	greeted            bool // something has been streamed
}

// generationRequest is what an endpoint decides about an answer.
type generationRequest struct {
	model, salt  string
	prompt       tokens
	prefix       string // for completions: the text whose last token the answer completes
	maxTokens    int    // 0: the model decides
	answerTokens int    // see AnswerTokensHeader; 0 for none
	tool         *tool
	arguments    string // of its call, "" for invented ones
	nocache      bool   // embeddings and the like neither hit nor fill the cache
	anew         bool   // prompt_logprobs is set: the prompt fills the cache, and hits nothing
}

// newJob decides the whole answer before the first step: it depends on the prompt only, and the cache must know which blocks it
// will fill.
func (s *Server) newJob(index int, w generationRequest) *job {
	unit, from := s.engineUnit, root(w.model, w.salt)
	chain := w.prompt.chain(from, unit)
	digest := w.prompt.digest(from, chain, unit)
	seed := ring.Mix(digest ^ s.cfg.Seed ^ uint64(index)<<32)
	j := &job{
		index: index, prompt: w.prompt, lead: tokenBytes, finish: "stop", length: answerLength(seed),
		digest: digest,
	}
	if w.maxTokens > 0 {
		j.length, j.finish = w.maxTokens, "length"
	}
	if w.answerTokens > 0 && (w.maxTokens == 0 || w.answerTokens < w.maxTokens) {
		j.length = w.answerTokens
		j.finish = "stop"
	}
	j.length = min(j.length, s.cfg.MaxModelLen-len(w.prompt))
	if part := len(w.prefix) % tokenBytes; part > 0 {
		j.lead = tokenBytes - part
	}
	j.compose(seed, w)
	if s.cfg.MarkEnds && j.text != "" {
		j.text = j.text[:len(j.text)-len(endMark)] + endMark
		j.answer.Content = j.text
	}
	j.req = Request{PromptTokens: len(w.prompt), OutputTokens: j.length, Anew: w.anew}
	if !w.nocache {
		whole := continuation(j, w, unit)
		j.req.Blocks, j.req.OutputBlocks = chain, whole.chain(from, unit)[len(chain):]
		j.req.Ref = s.originOf(w, whole)
	}
	return j
}

// compose writes the answer: a call if a tool was demanded, text otherwise.
func (j *job) compose(seed uint64, w generationRequest) {
	j.answer.Role = "assistant"
	if w.tool == nil {
		j.text = answerText(seed, j.length, j.lead)
		j.answer.Content = j.text
		return
	}
	if w.arguments == "" {
		w.arguments = fillSchema(w.tool.Schema, func(i int, _ string, kind any) any { return valueOf(kind, seed+uint64(i)) })
	}
	j.answer.Calls = []toolCall{{ID: "call_" + strconv.FormatUint(seed, 16), Name: w.tool.Name, Arguments: w.arguments}}
	j.length, j.finish = len(j.answer.appendBody(nil)), "tool_calls"
}

// endAfterFirstToken cuts the answer to what a prefill engine gives.
func (j *job) endAfterFirstToken() {
	j.text = j.text[:min(len(j.text), j.lead)]
	j.answer = message{Role: "assistant", Content: j.text}
	j.length, j.req.OutputTokens, j.finish = 1, 1, "length"
}

// originOf is what events say of a request's blocks. A name that is not the server's first is an adapter's, for the cache tells
// them apart.
func (s *Server) originOf(w generationRequest, whole tokens) any {
	if s.announcer == nil {
		return nil
	}
	o := &origin{ids: whole, salt: w.salt}
	if w.model != s.cfg.Model {
		o.adapter = w.model
	}
	return o
}

// continuation is prompt and answer together, as a follow-up will spell them. Where a text's last, partial token ends a block, it
// stays as it is, for the block has its name by then.
func continuation(j *job, w generationRequest, unit int) tokens {
	whole := make(tokens, 0, len(w.prompt)+j.length+1)
	if w.prefix != "" && len(w.prompt)%unit != 0 {
		whole = whole.appendText(w.prefix + j.text)
	} else {
		whole = j.answer.appendBody(append(whole, w.prompt...))
	}
	return whole
}

// fresh returns the text that has been generated and not yet sent.
func (j *job) fresh() string {
	end := len(j.text)
	if j.produced < j.length {
		end = max(0, min(end, j.lead+(j.produced-1)*tokenBytes))
	}
	if j.produced == 0 || end <= j.sent {
		return ""
	}
	text := j.text[j.sent:end]
	j.sent = end
	return text
}

// An answer without a requested length has from minAnswer to maxAnswer tokens.
const (
	minAnswer = 16
	maxAnswer = 64
)

// endMark is a byte that answerText never writes.
const endMark = "."

// IsWhole reports whether text is a whole answer of a server with ServerConfig.MarkEnds. An answer that has reached its max_tokens
// is whole. An answer that calls a tool has no text: it is whole if it has the call's arguments.
func IsWhole(text string) bool { return strings.HasSuffix(text, endMark) }

// answerLength is the length the model would choose for a prompt.
func answerLength(seed uint64) int { return minAnswer + int(ring.Mix(seed)%(maxAnswer-minAnswer+1)) }

// answerText writes n tokens that depend on the seed only: a space and three letters each, so no escaping in JSON. The first one
// has lead bytes, which completes a prompt's last, partial token.
func answerText(seed uint64, n, lead int) string {
	text := make([]byte, 0, n*tokenBytes)
	for i := range n {
		word := ring.Mix(seed + uint64(i))
		size := tokenBytes
		if i == 0 {
			size = lead
		}
		if size == tokenBytes {
			text = append(text, ' ')
			size--
		}
		for range size {
			text = append(text, 'a'+byte(word%26))
			word /= 26
		}
	}
	return string(text)
}

// valueOf invents a value of a JSON schema's type.
func valueOf(kind any, seed uint64) any {
	switch kind {
	case "integer", "number":
		return ring.Mix(seed) % 100
	case "boolean":
		return ring.Mix(seed)%2 == 0
	case "array":
		return []any{}
	case "object":
		return struct{}{}
	}
	return answerText(seed, 2, tokenBytes)[1:]
}

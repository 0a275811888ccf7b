package engine

import (
	"encoding/json"
	"strconv"
	"strings"

	"kvca/state/ring"
)

// job is one response being generated: its request, its predetermined output, and its progress.
type job struct {
	index  int
	name   string // the request ID by which an abort finds it; "" for none
	prompt tokens
	answer message
	text   string // answer.Content
	lead   int    // bytes of the first token
	length int    // tokens of the response
	finish string // OpenAI's finish_reason
	req    Request
	digest uint64 // of the prompt, the model and the cache salt

	tokensPerWrite int     // see TokensPerWriteHeader
	silence        silence // which tokens a stream withholds from the client

	// These are set only for a leg of a disaggregated request.
	transferParams json.RawMessage // the response's kv_transfer_params
	prefillCached  *int            // the prefill engine's cached tokens, which the usage reports instead of this engine's

	// The first five are copied from the ticket when the HTTP handler polls for progress.
	produced, cached   int
	started, done, bad bool // bad: the engine has rejected it for lack of cache
	sent               int  // bytes of text already streamed
	told               int  // tokens whose ids have been streamed
	greeted            bool // something has been streamed
}

// generationRequest is the API-independent form of a request to generate a response.
type generationRequest struct {
	model, salt  string
	prompt       tokens
	prefix       string // for completions: the prompt text, whose last token the response completes
	maxTokens    int    // 0: the model decides
	answerTokens int    // see AnswerTokensHeader; 0 for none
	tool         *tool
	arguments    string // of the tool call; "" to generate them from the schema
	nocache      bool   // embeddings and the like neither hit nor fill the cache
	anew         bool   // prompt_logprobs is set: the prompt fills the cache, and hits nothing
}

// newJob decides the whole response before the first step. The response depends only on the prompt
// and the seed, and the cache must know which blocks it will fill.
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

// compose generates the response: a tool call if one is required, and text otherwise.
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

// endAfterFirstToken truncates the response to one token, as a prefill engine does.
func (j *job) endAfterFirstToken() {
	j.text = j.text[:min(len(j.text), j.lead)]
	j.answer = message{Role: "assistant", Content: j.text}
	j.length, j.req.OutputTokens, j.finish = 1, 1, "length"
}

// originOf returns the metadata that KV events report for a request's blocks. Any model other than
// the main one is reported as a LoRA adapter, because it is cached separately.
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

// continuation returns the prompt and the response together, as the next request will tokenize
// them. If the prompt's last, partial token ends a block, that token is left as it is, because the
// block has already been hashed.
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

// A response without a requested length has from minAnswer to maxAnswer tokens.
const (
	minAnswer = 16
	maxAnswer = 64
)

// endMark is a byte that answerText never writes.
const endMark = "."

// IsWhole reports whether text is a complete response from a server with ServerConfig.MarkEnds. A
// response that has reached max_tokens is complete. A tool call has no text, and is complete if it
// has its arguments.
func IsWhole(text string) bool { return strings.HasSuffix(text, endMark) }

// answerLength is the length the model would choose for a prompt.
func answerLength(seed uint64) int { return minAnswer + int(ring.Mix(seed)%(maxAnswer-minAnswer+1)) }

// answerText generates n tokens that depend on the seed only: a space and three letters each, which
// need no escaping in JSON. The first one has lead bytes, which completes a prompt's last, partial
// token.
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

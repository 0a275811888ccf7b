package cbr

import (
	"bytes"
	"cmp"
)

// Request is what the encoder found in a body, besides its CBR.
type Request struct {
	Endpoint Endpoint
	// Model is the model's name after aliases have been resolved, ClientModel the name as the
	// client gave it, "" if a request to a native endpoint has none.
	Model, ClientModel string
	// ModelSpan is where that name stands in the body, quotes included: the bytes
	// to replace for a backend that knows the model by another name. Where a body
	// has several models, it is the last, which is the one that counts.
	ModelSpan [2]int
	// Phase is by roles and items only. It is Bootstrap for Other.
	Phase Phase
	// Stream asks for a streamed answer, IncludeUsage for a count of tokens at the
	// end of it.
	Stream, IncludeUsage bool
	// HasStreamOptions says that the body has the member stream_options, whatever its value.
	HasStreamOptions bool
	// StreamOff says that stream is false, not merely absent. Ollama's API streams otherwise.
	StreamOff bool
	// Background asks for a response that the engine goes on with after it has answered.
	Background bool
	// MaxOutputTokens is the limit on the length of each answer, 0 for none.
	MaxOutputTokens int64
	// Choices is how many answers the request asks for, over all its prompts; 0 for a single one.
	Choices int64
	// Prompts is how many prompts a completion lists; 0 for a single one.
	Prompts int64
	// Inputs is how many texts a request at Other has for embedding, scoring or reranking; 0 if it has no such list.
	Inputs int64
	// PartialPrompt says that the engine counts tokens whose text the body lacks: those of a stored
	// response, item, prompt or session, Ollama's context, or embeddings in place of text.
	PartialPrompt bool
	// EndsToolLoop says that the user speaks again after the model has used tools. Many chat templates
	// then drop the reasoning of those steps, so the engine's prompt changes where the CBR does not.
	EndsToolLoop bool
	// AddsSystemText says that a system or developer message follows the last answer. Where a chat template allows
	// only one, engines move it to the top, so their prompt changes where the CBR does not.
	AddsSystemText bool
	// PreviousResponseID names the stored response that a responses request goes
	// on from: only the backend that made it holds it.
	PreviousResponseID string
	// RequestID is the request_id by which vLLM knows the request, and RID the rid by which SGLang does: of a
	// batch the first. One of over MaxIDBytes counts as none.
	RequestID, RID string
	// User is the end user: safety_identifier, or else user, or else metadata.user_id. One of over MaxIDBytes counts as none.
	User string
	// Flex says that service_tier is "flex".
	Flex bool
	// SkipsCache says that the engine will compute the prompt even where it holds
	// it, since its log probabilities are wanted.
	SkipsCache bool
	// CacheSalt is the request's cache_salt, which separates its cache from others'.
	CacheSalt string
	// PrivateKey says that the engine partitions its cache by more than tokens, adapter and salt:
	// SGLang's extra_key and lora_path, which its events leave out.
	PrivateKey bool
	// Media says that the prompt has images, audio, video or files: they are padded at a fixed
	// rate, so the request can't be used to estimate bytes per token.
	Media bool
	// Bytes is the length of the CBR.
	Bytes int64
	// BytesWithMedia stands in for Bytes at Other, which has no CBR: about the length of the body with
	// each medium at its fixed rate. It is 0 without media, and at all other endpoints.
	BytesWithMedia int64
}

// describe fills in what the sorted top level says, the model aside.
func (e *Encoder) describe(req *Request, f *schemaObject) {
	var echo, logprobs bool
	var safetyID, user, metadataUser string
	for _, m := range e.members[f.base:] {
		value := e.valueOf(m)
		switch string(e.keyOf(m)) {
		case "stream":
			req.Stream, req.StreamOff = value[0] == tagTrue, value[0] == tagFalse
		case "background":
			req.Background = e.endpoint == Responses && value[0] == tagTrue
		case "stream_options":
			usage := field(value, "include_usage")
			req.IncludeUsage = len(usage) > 0 && usage[0] == tagTrue
		case "request_id":
			req.RequestID = idOf(value)
		case "rid":
			req.RID = idOf(value)
		case "safety_identifier":
			safetyID = idOf(value)
		case "user":
			user = idOf(value)
		case "metadata":
			metadataUser = idOf(field(value, "user_id"))
		case "service_tier":
			req.Flex = string(textOf(value)) == "flex"
		case "prompt_logprobs":
			req.SkipsCache = isSet(value)
		case "cache_salt":
			req.CacheSalt = string(textOf(value))
		case "extra_key", "lora_path":
			req.PrivateKey = req.PrivateKey || isSet(value)
		case "echo":
			echo = isSet(value)
		case "logprobs", "top_logprobs":
			logprobs = logprobs || isSet(value)
		case "truncate_prompt_tokens":
			e.cutsPrompt = isNegative(value)
		case "previous_response_id":
			if e.endpoint == Responses {
				req.PreviousResponseID = string(textOf(value))
			}
		default:
			e.describeOutput(req, e.keyOf(m), value)
			req.PartialPrompt = req.PartialPrompt || e.addsText(e.keyOf(m), value)
		}
	}
	req.PartialPrompt = req.PartialPrompt || req.PreviousResponseID != "" || e.references
	if e.endpoint == Other {
		e.measureMedia(req, f)
	}
	req.User = cmp.Or(safetyID, user, metadataUser)
	req.SkipsCache = req.SkipsCache || echo && logprobs
	req.Phase = e.phase(req, f)
	req.EndsToolLoop = req.Phase == FollowUp && e.turn.endsLoop
	req.AddsSystemText = req.Phase == FollowUp && e.turn.addsSystem
}

// MaxIDBytes bounds Request.RequestID, Request.RID and Request.User.
const MaxIDBytes = 1024

// idOf returns an encoded string, or the first one of an encoded list.
func idOf(value []byte) string {
	if len(value) > 0 && value[0] == tagArray {
		value = value[1 : bytes.IndexByte(value, tagEnd)+1]
	}
	if id := textOf(value); len(id) <= MaxIDBytes {
		return string(id)
	}
	return ""
}

// addsText reports whether a top-level member stands for tokens whose text the body lacks.
func (e *Encoder) addsText(name, value []byte) bool {
	if len(value) <= 2 { // a literal, or something empty
		return false
	}
	switch string(name) {
	case "conversation", "prompt":
		return e.endpoint == Responses
	case "context":
		return e.endpoint == OllamaGenerate
	case "session_params", "prompt_embeds", "input_embeds":
		return true
	}
	return false
}

func (e *Encoder) phase(req *Request, f *schemaObject) Phase {
	switch {
	case endpoints[e.endpoint].text,
		req.PreviousResponseID != "",
		e.followUp && e.endpoint != Other && isPrompt(e.find(f, endpoints[e.endpoint].prompt)):
		return FollowUp
	}
	return Bootstrap
}

// isPrompt reports whether an encoded top-level value is the endpoint's prompt.
func isPrompt(value []byte) bool { return len(value) > 0 && value[0] == tagPrompt }

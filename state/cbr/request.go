package cbr

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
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
	// Stream asks for a streamed response, IncludeUsage for a count of tokens at the
	// end of it.
	Stream, IncludeUsage bool
	// HasStreamOptions says that the body has the field stream_options, whatever its value.
	HasStreamOptions bool
	// StreamOff says that stream is false, not merely absent. Ollama's API streams otherwise.
	StreamOff bool
	// Background asks for a response that the engine goes on with after it has answered.
	Background bool
	// MaxOutputTokens is the limit on the length of each response, 0 for none.
	MaxOutputTokens int64
	// NumCtx is options.num_ctx, the context in tokens that a client of Ollama asks for; 0 for
	// none.
	NumCtx int64
	// HasTokenIDs says that the body names tokens by their numbers, in its prompt or elsewhere, or
	// has embeddings in place of text. Those mean other words to a model with another vocabulary.
	HasTokenIDs bool
	// Choices is how many responses the request asks for, over all its prompts; 0 for a single one.
	Choices int64
	// Prompts is how many prompts a completion lists; 0 for a single one.
	Prompts int64
	// Inputs is how many texts a request at Other has for embedding, scoring or reranking; 0 if it
	// has no such list.
	Inputs int64
	// PartialPrompt says that the engine counts tokens whose text the body lacks: the tokens of a
	// stored response, item, prompt or session, Ollama's context, or embeddings in place of text.
	PartialPrompt bool
	// StoredHistory says that the engine has that text from earlier requests.
	StoredHistory bool
	// EndsToolLoop says that the user speaks again after the model has used tools. Many chat
	// templates then drop the reasoning of those steps, so the engine's prompt changes where the
	// CBR does not.
	EndsToolLoop bool
	// NarrowsTools says that a request has tools, and that its tool_choice forbids them or names
	// one. SGLang then leaves the others out of its prompt, which so changes where the CBR does
	// not.
	NarrowsTools bool
	// AddsSystemText says that a system or developer message follows the last response. Where a
	// chat template allows only one, engines move it to the top, so their prompt changes where the
	// CBR does not.
	AddsSystemText bool
	// PreviousResponseID names the stored response that a responses request goes
	// on from: only the backend that made it holds it.
	PreviousResponseID string
	// RequestID is the request_id by which vLLM knows the request, and RID the rid by which SGLang
	// does: of a batch the first. One of over MaxIDBytes counts as none.
	RequestID, RID string
	// User is the end user: safety_identifier, or else user, or else metadata.user_id. One of over
	// MaxIDBytes counts as none.
	User string
	// Flex says that service_tier is "flex".
	Flex bool
	// IgnoresEOS says that the engine goes on generating after the model has ended its response, as
	// benchmarks ask.
	IgnoresEOS bool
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
	// BytesWithMedia stands in for Bytes at Other, which has no CBR: about the length of the body
	// with each medium at its fixed rate. It is 0 without media, and at all other endpoints.
	BytesWithMedia int64
}

// describe fills in what the sorted top level says, the model aside.
func (e *Encoder) describe(req *Request, f *schemaObject) {
	var echo, logprobs, hasTools, hasNarrowChoice bool
	var safetyID, user, metadataUser string
	for _, m := range e.fields[f.base:] {
		value := e.valueOf(m)
		switch string(e.keyOf(m)) {
		case "stream":
			req.Stream, req.StreamOff = value[0] == tagTrue, value[0] == tagFalse
		case "background":
			req.Background = e.endpoint == Responses && value[0] == tagTrue
		case "stream_options":
			usage := findField(value, "include_usage")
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
			metadataUser = idOf(findField(value, "user_id"))
		case "service_tier":
			req.Flex = string(textOf(value)) == "flex"
		case "ignore_eos":
			req.IgnoresEOS = isSet(value)
		case "prompt_logprobs":
			req.SkipsCache = isSet(value)
		case "cache_salt":
			req.CacheSalt = string(textOf(value))
		case "extra_key", "lora_path":
			req.PrivateKey = req.PrivateKey || isSet(value)
		case "tools":
			hasTools = len(value) > 2
		case "tool_choice":
			hasNarrowChoice = isNarrowToolChoice(value)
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
			req.HasTokenIDs = req.HasTokenIDs || hasTokenIDs(e.keyOf(m), value)
			req.StoredHistory = req.StoredHistory || e.namesStoredText(e.keyOf(m), value)
			req.PartialPrompt = req.PartialPrompt || isEmbeddedPrompt(e.keyOf(m), value)
		}
	}
	req.StoredHistory = req.StoredHistory || req.PreviousResponseID != "" || e.references
	req.PartialPrompt = req.PartialPrompt || req.StoredHistory
	if e.endpoint == Other {
		e.measureMedia(req, f)
	}
	req.User = cmp.Or(safetyID, user, metadataUser)
	req.SkipsCache = req.SkipsCache || echo && logprobs
	req.Phase = e.phase(req, f)
	req.EndsToolLoop = req.Phase == FollowUp && e.turn.endsLoop
	req.NarrowsTools = hasTools && hasNarrowChoice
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

// isEmbeddedPrompt reports whether a top-level field has embeddings in place of a text.
func isEmbeddedPrompt(name, value []byte) bool {
	return len(value) > 2 && (string(name) == "prompt_embeds" || string(name) == "input_embeds")
}

// hasTokenIDs reports whether a top-level field names tokens by their numbers.
func hasTokenIDs(name, value []byte) bool {
	if len(value) <= 2 { // a literal, or something empty
		return false
	}
	switch string(name) {
	case "prompt", "input", "inputs", "input_ids", "token_ids", "tokens", "context", "input_prefix", "input_suffix":
		return listsNumbers(value)
	case "logit_bias", "stop_token_ids", "allowed_token_ids", "logprob_token_ids", "token_ids_logprob":
		return true
	case "sampling_params":
		return len(findField(value, "logit_bias")) > 2 || len(findField(value, "stop_token_ids")) > 2
	}
	return isEmbeddedPrompt(name, value)
}

// listsNumbers reports whether an encoded prompt or list has a number among its elements, or among
// the elements of a list within it.
func listsNumbers(value []byte) bool {
	if value[0] != tagPrompt && value[0] != tagArray {
		return false
	}
	for rest := value[1:]; len(rest) > 0; {
		switch rest[0] {
		case tagNumber:
			return true
		case tagString:
			rest = rest[bytes.IndexByte(rest, tagEnd)+1:]
		case tagArray, tagEnd:
			rest = rest[1:]
		default: // such as a message
			return false
		}
	}
	return false
}

// namesStoredText reports whether a top-level field stands for the tokens of earlier requests.
func (e *Encoder) namesStoredText(name, value []byte) bool {
	if len(value) <= 2 { // a literal, or something empty
		return false
	}
	switch string(name) {
	case "conversation", "prompt":
		return e.endpoint == Responses
	case "context":
		return e.endpoint == OllamaGenerate
	case "session_params":
		return true
	}
	return false
}

// phase distinguishes a request that may continue a cached prompt (FollowUp) from one that begins a
// conversation (Bootstrap). A prompt of plain text has no roles, so it counts as FollowUp.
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

// prompt reads the value of the field that holds the endpoint's prompt. A value of the wrong type
// is encoded as configuration; rejecting it is left to the engine.
func (e *Encoder) prompt() bool {
	e.followUp, e.references, e.prompts = false, false, 0
	e.turn = turnState{}
	e.beginEnds()
	switch first := e.peek(); {
	case endpoints[e.endpoint].text:
		return e.completionPrompt()
	case first == '[':
		e.out = append(e.out, tagPrompt)
		return e.elements((*Encoder).markedMessage)
	case first == '"' && e.endpoint == Responses:
		return e.userItem()
	}
	return e.fixedValue()
}

// userItem reads a string that stands for one item of the user.
func (e *Encoder) userItem() bool {
	e.out = append(e.out, tagPrompt, tagObject)
	e.out = append(e.out, "role"...)
	e.out = append(e.out, tagString)
	e.out = append(e.out, "user"...)
	e.out = append(e.out, tagEnd)
	e.out = append(e.out, "content"...)
	if !e.content() {
		return false
	}
	e.out = append(e.out, tagEnd)
	e.addEnd()
	e.ends.opening = len(e.out) - e.ends.start
	e.addFirstEnd(true)
	return true
}

// completionPrompt reads a text, a list of token IDs, or a list of either. A list
// of one prompt is that prompt.
func (e *Encoder) completionPrompt() bool {
	switch e.peek() {
	case '"':
		e.out = append(e.out, tagPrompt)
		return e.string()
	case '[':
		e.out = append(e.out, tagPrompt)
		if e.startsWithNumber() {
			return e.promptIDs()
		}
		return e.elements((*Encoder).listedPrompt)
	case '{':
		return e.promptWithMedia()
	}
	return e.fixedValue()
}

func (e *Encoder) listedPrompt() bool {
	e.prompts++
	switch e.peek() {
	case '[':
		return e.promptIDs()
	case '{':
		return e.promptWithMedia()
	}
	return e.value()
}

// promptWithMedia reads llama.cpp's form of a prompt with images: an object that has the
// text, and the images in base64.
func (e *Encoder) promptWithMedia() bool {
	e.out = append(e.out, tagObject)
	f, ok := e.readFields(part, func(e *Encoder, key []byte) bool {
		if string(key) == "multimodal_data" {
			return e.mediaList(image)
		}
		return e.fixedValue()
	})
	if !ok {
		return false
	}
	e.sortFields(&f)
	e.fields = e.fields[:f.base]
	e.out = append(e.out, tagEnd)
	return true
}

// maxCount is more tokens or choices than any engine writes. A greater count means no limit.
const maxCount = 1 << 30

// describeOutput reads a top-level field if it says how much the engine is to write.
func (e *Encoder) describeOutput(req *Request, name, value []byte) {
	switch string(name) {
	case "max_tokens", "max_completion_tokens", "max_output_tokens", "n_predict":
		req.limitOutput(value)
	case "options":
		req.limitOutput(findField(value, "num_predict"))
		req.NumCtx = countOf(findField(value, "num_ctx"))
	case "parameters", "sampling_params":
		req.limitOutput(findField(value, "max_new_tokens"))
		req.limitOutput(findField(value, "max_tokens"))
		req.multiplyChoices(countOf(findField(value, "n")))
	case "n":
		req.multiplyChoices(countOf(value))
	case "prompt":
		req.multiplyChoices(e.prompts)
		if e.prompts > 1 {
			req.Prompts = e.prompts
		}
	case "messages":
		if value[0] == tagArray && value[1] == tagArray { // a batch of conversations
			req.multiplyChoices(countElements(value))
		}
	default:
		if count := e.inputCount(name); count != nil && value[0] == tagArray && value[1] != tagNumber {
			req.Inputs = *count
		}
	}
}

// inputLists are the fields that list the texts of a request to Other.
var inputLists = [...]string{"input", "documents", "text_2"}

// inputCount returns where the length of such a list is kept, or nil for another field.
func (e *Encoder) inputCount(name []byte) *int64 {
	for i, list := range inputLists {
		if e.endpoint == Other && list == string(name) {
			return &e.inputs[i]
		}
	}
	return nil
}

// otherValue reads a top-level value of a request to Other, and counts its texts.
func (e *Encoder) otherValue(name []byte) bool {
	count := e.inputCount(name)
	if count == nil || e.peek() != '[' || e.startsWithNumber() { // numbers are the tokens of one text
		return e.fixedValue()
	}
	*count = 0
	return e.list(func(e *Encoder) bool {
		*count++
		return e.value()
	})
}

// limitOutput takes an encoded limit. Engines differ in which of several counts, so the greatest
// does.
func (r *Request) limitOutput(value []byte) {
	r.MaxOutputTokens = max(r.MaxOutputTokens, countOf(value))
}

func (r *Request) multiplyChoices(factor int64) {
	if factor > 1 {
		r.Choices = min(max(r.Choices, 1)*factor, maxCount)
	}
}

// countOf returns an encoded number from 1 to maxCount, rounded down, and 0 for any other value.
func countOf(value []byte) int64 {
	const longest = 32 // bytes; the conversion to a string then allocates nothing
	if len(value) == 0 || len(value) > longest || value[0] != tagNumber {
		return 0
	}
	n, err := strconv.ParseFloat(string(value[1:len(value)-1]), 64)
	if err != nil || n < 1 || n > maxCount {
		return 0
	}
	return int64(n)
}

// countElements returns the length of an encoded array.
func countElements(array []byte) (n int64) {
	for rest := array[1:]; rest[0] != tagEnd; rest = rest[valueLen(rest):] {
		n++
	}
	return n
}

// billingText is the encoded beginning of a text that starts with the billing header: a
// line that Claude Code puts before its system text. It differs from session to session,
// and vLLM drops it.
var billingText = []byte("\xFEx-anthropic-billing-header")

// system reads the system text of messages. Of its blocks, engines drop those that begin
// with the billing header; of a string they drop that line.
func (e *Encoder) system() bool {
	start, blocks := len(e.out), e.peek() == '['
	if !e.content() {
		return false
	}
	e.dropBillingHeader(start, blocks)
	return true
}

// dropBillingHeader removes the billing header from the last encoded content, which
// starts at an offset: whole texts that begin with it, or their first line. What stays is
// moved once, however many texts go.
func (e *Encoder) dropBillingHeader(start int, whole bool) {
	kept, from := start, start // out[start:kept] is done, what is before from is settled
	for at := start; ; {
		found := bytes.Index(e.out[at:], billingText)
		if found < 0 {
			break
		}
		at += found
		end := at + bytes.IndexByte(e.out[at:], tagEnd)
		if last := e.out[at-1]; last == tagArray || last == tagEnd { // else a field of something
			cut, next := at, end+1
			if line := bytes.IndexByte(e.out[at:end], '\n'); line >= 0 && !whole {
				cut, next = at+1, at+line+1
			}
			kept += copy(e.out[kept:], e.out[from:cut])
			from = next
		}
		at = end
	}
	if from > start {
		kept += copy(e.out[kept:], e.out[from:])
		e.out = e.out[:kept]
	}
}

// dropUnrendered removes from a sorted message, the last thing encoded, what engines do
// not render of it. Its fields' offsets are wrong afterwards.
func (e *Encoder) dropUnrendered(f *schemaObject) {
	if f.shape == item && !e.needsID(f) {
		for _, m := range e.fields[f.base:] {
			if string(e.keyOf(m)) == "id" {
				e.out = slices.Delete(e.out, int(m.key), int(m.end))
				break
			}
		}
	}
	if !e.systemText {
		return
	}
	for _, m := range e.fields[f.base:] { // before an id, so it is where it was
		if string(e.keyOf(m)) == "content" {
			e.dropBillingHeader(int(m.value), false)
			return
		}
	}
}

// needsID reports whether an item is found by its own id: a reference, and a call or its
// output that no call_id names. All others have it for bookkeeping.
func (e *Encoder) needsID(f *schemaObject) bool {
	itemType := textOf(e.find(f, "type"))
	if string(itemType) == "item_reference" {
		return true
	}
	return itemType != nil && string(itemType) != "reasoning" && e.find(f, "call_id") == nil
}

// thinking reads the "thinking" field and drops budget_tokens and display, which are not rendered.
func (e *Encoder) thinking() bool {
	start := len(e.out)
	if !e.fixedValue() {
		return false
	}
	if e.out[start] != tagObject {
		return true
	}
	for at := start + 1; e.out[at] != tagEnd; {
		key := keyLen(e.out[at:])
		end := at + key + valueLen(e.out[at+key:])
		switch string(e.out[at : at+key]) {
		case "budget_tokens", "display":
			e.out = slices.Delete(e.out, at, end)
		default:
			at = end
		}
	}
	return true
}

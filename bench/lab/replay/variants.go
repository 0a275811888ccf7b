package main

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// variant is one way in which a valid exchange can differ from the plainest one. It sets the functions for the steps that it changes.
type variant struct {
	name string
	fits func(*exchange) bool

	prompt    func(string) string
	fields    func(object)
	request   func(*request)
	result    func(*result)
	documents func([]object) []object
	response  func(*response)
}

// The groups of variants.
var (
	requestContents = []*variant{
		longPrompt, chinesePrompt, asksForUsage, tools, samplingFields, image, imageWithUUID, uuidInTemplateArgument,
		clientSalt, enginePriority, keepAlive, flexTier, throughFallback,
	}
	requestFramings  = []*variant{chunkedRequest, http2Request, expectContinue, indentedRequest, escapedRequest, requestWithBOM, sdkHeaders, identityHeaders}
	responseContents = []*variant{cachedTokens, toolCall, reasoning, filterChunk, nullError, bothVendorsUsage, withoutUsage, accountHeaders}
	responseFramings = []*variant{
		withCharset, smallPieces, endsByClosing, indentedResponse, leadingSpace, responseWithBOM, streamAsText, streamAsJSON,
		withoutContentType, crlfLines, crLines, comments, eventIDs, noSpaceAfterData, severalDataLines, withoutDone, emptyError,
	}
	// failures are never combined with other variants.
	failures = []*variant{badRequest, fullQueue, truncatedPrompt}
)

func isHTTP(x *exchange) bool        { return !x.api.isSocket }
func isJSON(x *exchange) bool        { return isHTTP(x) && !x.api.isForm }
func isChat(x *exchange) bool        { return x.api == chat }
func isWhole(x *exchange) bool       { return !x.isStream }
func isEventStream(x *exchange) bool { return x.isStream && isHTTP(x) && x.api.format != jsonLines }
func isOwnChat(x *exchange) bool     { return isChat(x) && !x.setup.dialect.isProvider }
func hasChoices(x *exchange) bool    { return x.api == chat || x.api == completions }

func setFields(fields object) func(object) { return func(o object) { maps.Copy(o, fields) } }

func setHeaders(header http.Header, pairs ...string) {
	for pair := range slices.Chunk(pairs, 2) {
		header.Set(pair[0], pair[1])
	}
}

// addImage puts an image, with these further fields, behind the text of a chat's message.
func addImage(part object) func(object) {
	part["type"] = "image_url"
	part["image_url"] = object{"url": "data:image/png;base64,iVBORw0KGgo="}
	return func(o object) {
		message := o["messages"].([]object)[0]
		message["content"] = []object{{"type": "text", "text": message["content"]}, part}
	}
}

// What a request asks for.
var (
	longPrompt = &variant{name: "long prompt", fits: isJSON, prompt: func(text string) string {
		return text + strings.Repeat(" The handbook says so.", 700)
	}}
	chinesePrompt = &variant{name: "Chinese prompt", fits: isJSON, prompt: func(text string) string {
		return text + strings.Repeat("每份订单都需要两个签名。", 200)
	}}
	asksForUsage = &variant{
		name: "asks for usage", fits: func(x *exchange) bool { return x.isStream && hasChoices(x) },
		fields: setFields(object{"stream_options": object{"include_usage": true}}),
	}
	tools = &variant{name: "tools", fits: isChat, fields: setFields(object{"tools": []object{{"type": "function", "function": object{
		"name": "find", "parameters": object{"type": "object", "properties": object{"cache_salt": object{"type": "string"}, "uuid": object{"type": "string"}}},
	}}}})}
	samplingFields = &variant{name: "sampling fields", fits: hasChoices, fields: setFields(object{
		"temperature": json.RawMessage("7.0e-1"), "seed": json.RawMessage("9007199254740993"), "stop": nil, "n": 1, "user": "ada",
	})}
	image                  = &variant{name: "image", fits: isChat, fields: addImage(object{})}
	imageWithUUID          = &variant{name: "image with a uuid", fits: isOwnChat, fields: addImage(object{"uuid": "photo-1"})}
	uuidInTemplateArgument = &variant{name: "uuid in a template argument", fits: isOwnChat, fields: setFields(object{
		"chat_template_kwargs": object{"content": object{"uuid": "order-4711"}},
	})}
	clientSalt     = &variant{name: "client's salt", fits: isOwnChat, fields: setFields(object{"cache_salt": "project-7"})}
	enginePriority = &variant{name: "priority", fits: isOwnChat, fields: setFields(object{"priority": 3})}
	keepAlive      = &variant{
		name: "keep_alive", fits: func(x *exchange) bool { return x.api.format == jsonLines }, fields: setFields(object{"keep_alive": "1h"}),
	}
	flexTier        = &variant{name: "flex tier", fits: isChat, fields: setFields(object{"service_tier": "flex"})}
	throughFallback = &variant{
		name: "through the fallback", fits: func(x *exchange) bool { return x.setup.dialect.isProvider && x.api.generates() },
		fields: setFields(object{"model": downModel}),
	}
)

const byteOrderMark = "\ufeff"

func indent(text []byte) []byte {
	var indented bytes.Buffer
	_ = json.Indent(&indented, text, "", "\t") // the text is valid
	return append(indented.Bytes(), '\n')
}

// How a request is sent.
var (
	chunkedRequest  = &variant{name: "chunked request", fits: isHTTP, request: func(r *request) { r.isChunked = true }}
	http2Request    = &variant{name: "HTTP/2", fits: isHTTP, request: func(r *request) { r.isHTTP2 = true }}
	expectContinue  = &variant{name: "Expect", fits: isHTTP, request: func(r *request) { r.header.Set("Expect", "100-continue") }}
	indentedRequest = &variant{name: "indented request", fits: isJSON, request: func(r *request) { r.body = indent(r.body) }}
	escapedRequest  = &variant{name: "escapes in names", fits: isJSON, request: func(r *request) {
		r.body = bytes.Replace(r.body, []byte(`"model":`), []byte(`"mod\u0065l":`), 1)
	}}
	requestWithBOM = &variant{name: "request with a byte order mark", fits: isJSON, request: func(r *request) {
		r.body = append([]byte(byteOrderMark), r.body...)
	}}
	sdkHeaders = &variant{name: "headers of an SDK", fits: isHTTP, request: func(r *request) {
		setHeaders(r.header, "Accept", "application/json", "Accept-Encoding", "gzip, deflate", "User-Agent", "OpenAI/Python 2.8.0",
			"X-Stainless-Lang", "python", "Anthropic-Version", "2023-06-01", "OpenAI-Beta", "responses=v1")
	}}
	identityHeaders = &variant{name: "headers that identify the user", fits: isHTTP, request: func(r *request) {
		setHeaders(r.header, "X-OpenWebUI-User-Email", "ada@example.com", "OpenAI-Organization", "org-of-the-client", "Cookie", "session=1")
	}}
)

func eachDocument(edit func(object)) func([]object) []object {
	return func(documents []object) []object {
		for _, document := range documents {
			edit(document)
		}
		return documents
	}
}

// moveContent replaces the text of a chat's message, or of each of its deltas, by another field.
func moveContent(field string, value func(text any) any) func([]object) []object {
	return eachDocument(func(o object) {
		for _, choice := range o["choices"].([]object) {
			for _, name := range []string{"message", "delta"} {
				if message, ok := choice[name].(object); ok && message["content"] != nil {
					message[field] = value(message["content"])
					message["content"] = nil
				}
			}
		}
	})
}

// What a response says.
var (
	// The tenant has sent no such prompt, so the cached tokens are from another client.
	cachedTokens = &variant{
		name: "cached tokens", fits: func(x *exchange) bool { return x.api.generates() && x.api.format != jsonLines },
		result: func(r *result) { r.cached = r.prompt / 2 },
	}
	// Ollama drops the messages that exceed its context. Only the count of tokens shows that.
	truncatedPrompt = &variant{
		name: "truncated prompt", fits: func(x *exchange) bool { return x.setup.dialect.name == "ollama" && isChat(x) },
		prompt: func(text string) string { return text + strings.Repeat("每份订单都需要两个签名。", 1500) },
		result: func(r *result) { r.prompt = 30 },
		// A stream gets 400 only if its usage arrives together with its first output. Otherwise it
		// ends with an error event, so separate writes would make the result depend on timing.
		response: func(r *response) { r.parts = []string{strings.Join(r.parts, "")} },
	}
	toolCall = &variant{name: "tool call", fits: isChat, documents: moveContent("tool_calls", func(text any) any {
		return []object{{"index": 0, "id": "call_1", "type": "function", "function": object{"name": "find", "arguments": text}}}
	})}
	reasoning = &variant{name: "only reasoning", fits: isChat, documents: moveContent("reasoning_content", func(text any) any { return text })}
	// Azure begins a stream with the verdict of its content filter.
	filterChunk = &variant{
		name: "first chunk without choices", fits: func(x *exchange) bool { return x.isStream && isChat(x) },
		documents: func(events []object) []object {
			return slices.Insert(events, 0, object{"id": "", "model": "", "choices": []object{}, "prompt_filter_results": []object{{"prompt_index": 0}}})
		},
	}
	emptyError       = &variant{name: "empty error", fits: hasChoices, documents: eachDocument(setFields(object{"error": object{}}))}
	nullError        = &variant{name: "null error", fits: isHTTP, documents: eachDocument(setFields(object{"error": nil}))}
	bothVendorsUsage = &variant{name: "usage with both vendors' names", fits: isChat, documents: eachDocument(func(o object) {
		if usage, ok := o["usage"].(object); ok {
			usage["cache_read_input_tokens"] = 0
			usage["cache_creation_input_tokens"] = usage["prompt_tokens"]
		}
	})}
	withoutUsage = &variant{name: "without usage", fits: hasChoices, documents: eachDocument(func(o object) { delete(o, "usage") })}
	badRequest   = &variant{name: "engine's 400", fits: func(x *exchange) bool { return x.api.generates() && !x.isStream }, response: func(r *response) {
		*r = errorResponse(http.StatusBadRequest, "invalid_request_error", "temperature must be below 2")
	}}
	// fullQueue makes the first engine that gets the request reject it.
	fullQueue = &variant{name: "first engine is full", fits: isOwnChat}
)

func eachPart(edit func(string) string) func(*response) {
	return func(r *response) {
		for i, part := range r.parts {
			r.parts[i] = edit(part)
		}
	}
}

func replaceInParts(old, replacement string) func(*response) {
	return eachPart(func(part string) string { return strings.ReplaceAll(part, old, replacement) })
}

func setContentType(value string) func(*response) {
	return func(r *response) { r.header.Set("Content-Type", value) }
}

// How a response is sent.
var (
	accountHeaders = &variant{name: "headers of an account", fits: isHTTP, response: func(r *response) {
		setHeaders(r.header, "Set-Cookie", "visit=1", "OpenAI-Organization", "org-of-the-operator", "X-Ratelimit-Remaining-Tokens", "9000")
	}}
	withCharset = &variant{name: "charset", fits: isHTTP, response: func(r *response) {
		r.header.Set("Content-Type", r.header.Get("Content-Type")+"; charset=utf-8")
	}}
	smallPieces = &variant{name: "small pieces", fits: isHTTP, response: func(r *response) {
		whole := []byte(strings.Join(r.parts, ""))
		r.parts = nil
		for piece := range slices.Chunk(whole, 37) {
			r.parts = append(r.parts, string(piece))
		}
	}}
	endsByClosing    = &variant{name: "ends by closing", fits: isHTTP, response: func(r *response) { r.endsByClosing = true }}
	indentedResponse = &variant{name: "indented response", fits: isWhole, response: eachPart(func(part string) string {
		return string(indent([]byte(part)))
	})}
	leadingSpace = &variant{name: "leading white space", fits: isWhole, response: func(r *response) {
		r.parts = slices.Insert(r.parts, 0, "\n \n")
	}}
	responseWithBOM = &variant{
		name: "response with a byte order mark", fits: func(x *exchange) bool { return isWhole(x) || isEventStream(x) },
		response: func(r *response) { r.parts[0] = byteOrderMark + r.parts[0] },
	}
	streamAsText = &variant{
		name: "stream as text/plain", fits: func(x *exchange) bool { return x.isStream && isHTTP(x) }, response: setContentType("text/plain"),
	}
	streamAsJSON       = &variant{name: "stream as application/json", fits: streamAsText.fits, response: setContentType("application/json")}
	withoutContentType = &variant{name: "without Content-Type", fits: isHTTP, response: func(r *response) { r.header["Content-Type"] = nil }}
	crlfLines          = &variant{name: "lines end in CRLF", fits: streamAsText.fits, response: replaceInParts("\n", "\r\n")}
	crLines            = &variant{name: "lines end in CR", fits: isEventStream, response: replaceInParts("\n", "\r")}
	comments           = &variant{name: "comments", fits: isEventStream, response: eachPart(func(part string) string { return ": ping\n\n" + part })}
	eventIDs           = &variant{name: "events with ids", fits: isEventStream, response: eachPart(func(part string) string { return "id: 7\n" + part })}
	noSpaceAfterData   = &variant{name: "no space after data:", fits: isEventStream, response: replaceInParts("data: {", "data:{")}
	severalDataLines   = &variant{name: "several data lines", fits: isEventStream, response: replaceInParts("data: {", "data: {\ndata: ")}
	withoutDone        = &variant{name: "without [DONE]", fits: asksForUsage.fits, response: func(r *response) { r.parts = r.parts[:len(r.parts)-1] }}
)

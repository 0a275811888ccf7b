package main

import (
	"strings"
)

// object is a JSON object.
type object = map[string]any

// result is what an engine has computed for a request, before an API gives it a shape.
type result struct {
	id, model string
	words     []string
	// The token counts. cached is a part of prompt.
	prompt, cached, output int
	// streamsUsage is true if the request that the engine received has stream_options.include_usage.
	streamsUsage bool
}

func (r result) text() string { return strings.Join(r.words, "") }

// streamFormat is how an API frames the events of a stream.
type streamFormat int

const (
	dataEvents      streamFormat = iota // server-sent events with only data
	eventsUntilDone                     // the same, followed by [DONE]
	namedEvents                         // each event is named by its type
	jsonLines
)

// api is one path of the engines, with a valid request and its response.
type api struct {
	path    string
	request func(model, prompt string) object
	// response is nil if the API only streams, and events is nil if it never does.
	response func(result) object
	events   func(result) []object
	format   streamFormat
	// isForm sends the request as multipart/form-data, and isSocket as the first message of a WebSocket.
	isForm, isSocket bool
	// billsPrompt and billsOutput say which token counts the response has.
	billsPrompt, billsOutput bool
}

func (a *api) generates() bool { return a.billsOutput && !a.isSocket }

var (
	chat = &api{
		path: "/v1/chat/completions", request: chatRequest, response: chatResponse, events: chatEvents,
		format: eventsUntilDone, billsPrompt: true, billsOutput: true,
	}
	completions = &api{
		path: "/v1/completions", request: promptIn("prompt"), response: completionResponse, events: completionEvents,
		format: eventsUntilDone, billsPrompt: true, billsOutput: true,
	}
	responses = &api{
		path: "/v1/responses", request: promptIn("input"), response: responsesResponse, events: responsesEvents,
		format: namedEvents, billsPrompt: true, billsOutput: true,
	}
	messages = &api{
		path: "/v1/messages", request: chatRequest, response: messageResponse, events: messageEvents,
		format: namedEvents, billsPrompt: true, billsOutput: true,
	}
	embeddings = &api{path: "/v1/embeddings", request: promptIn("input"), billsPrompt: true, response: func(r result) object {
		return promptOnlyResponse(r, "data", object{"object": "embedding", "index": 0, "embedding": []float64{0.25, -1e-7}})
	}}
	rerank = &api{
		path: "/v1/rerank", billsPrompt: true,
		request: func(model, prompt string) object {
			return object{"model": model, "query": "which one?", "documents": []string{prompt}}
		},
		response: func(r result) object {
			return promptOnlyResponse(r, "results", object{"index": 0, "relevance_score": 0.5})
		},
	}
	score = &api{
		path: "/v1/score", billsPrompt: true,
		request: func(model, prompt string) object {
			return object{"model": model, "text_1": "which one?", "text_2": prompt}
		},
		response: func(r result) object {
			return promptOnlyResponse(r, "data", object{"object": "score", "index": 0, "score": 0.5})
		},
	}
	tokenize = &api{path: "/tokenize", request: promptIn("prompt"), response: func(result) object {
		return object{"count": 3, "tokens": []int{1, 2, 3}}
	}}
	countTokens = &api{path: "/v1/messages/count_tokens", request: chatRequest, response: func(r result) object {
		return object{"input_tokens": r.prompt}
	}}
	transcriptions = &api{path: "/v1/audio/transcriptions", request: promptIn("file"), isForm: true, response: func(r result) object {
		return object{"text": r.text(), "usage": object{"type": "duration", "seconds": 3}}
	}}
	realtime = &api{
		path: "/v1/realtime", isSocket: true, events: realtimeEvents, billsPrompt: true, billsOutput: true,
		request: func(model, _ string) object { return object{"type": "session.update", "model": model} },
	}
	ollamaChat = ollamaAPI("/api/chat", chatRequest, func(text string) object {
		return object{"message": object{"role": "assistant", "content": text}}
	})
	ollamaGenerate = ollamaAPI("/api/generate", promptIn("prompt"), func(text string) object { return object{"response": text} })
	ollamaEmbed    = &api{path: "/api/embed", request: promptIn("input"), billsPrompt: true, response: func(r result) object {
		return object{"model": r.model, "embeddings": [][]float64{{0.25, -1e-7}}, "prompt_eval_count": r.prompt}
	}}
	llamaCompletion = &api{
		path: "/completion", request: promptIn("prompt"), billsPrompt: true, billsOutput: true,
		response: func(r result) object { return llamaFinal(r, r.text()) },
		events: func(r result) []object {
			return append(eachWord(r, func(word string) object { return object{"content": word, "stop": false} }), llamaFinal(r, ""))
		},
	}
	sglangGenerate = &api{
		path: "/generate", request: promptIn("text"), format: eventsUntilDone, billsPrompt: true, billsOutput: true,
		response: func(r result) object { return sglangOutput(r, r.text(), object{"type": "stop"}) },
		events: func(r result) []object {
			return []object{sglangOutput(r, r.words[0], nil), sglangOutput(r, r.text(), object{"type": "stop"})}
		},
	}
	tgiGenerate = &api{path: "/generate", request: promptIn("inputs"), response: func(r result) object {
		return object{"generated_text": r.text()}
	}}
)

func promptIn(field string) func(model, prompt string) object {
	return func(model, prompt string) object { return object{"model": model, field: prompt} }
}

func chatRequest(model, prompt string) object {
	return object{"model": model, "max_tokens": 60, "messages": []object{{"role": "user", "content": prompt}}}
}

func eachWord(r result, event func(word string) object) (events []object) {
	for _, word := range r.words {
		events = append(events, event(word))
	}
	return events
}

func openAIUsage(r result) object {
	return object{
		"prompt_tokens": r.prompt, "completion_tokens": r.output, "total_tokens": r.prompt + r.output,
		"prompt_tokens_details": object{"cached_tokens": r.cached},
	}
}

// withChoices makes a response or a chunk of OpenAI's chats and completions.
func withChoices(r result, kind string, choices ...object) object {
	return object{"id": "cmpl-" + r.id, "object": kind, "created": 1_700_000_000, "model": r.model, "choices": append([]object{}, choices...)}
}

func withUsage(r result, o object) object {
	o["usage"] = openAIUsage(r)
	return o
}

func appendUsageChunk(events []object, r result, kind string) []object {
	if !r.streamsUsage {
		return events
	}
	return append(events, withUsage(r, withChoices(r, kind)))
}

func chatResponse(r result) object {
	message := object{"role": "assistant", "content": r.text()}
	return withUsage(r, withChoices(r, "chat.completion", object{"index": 0, "message": message, "finish_reason": "stop"}))
}

func chatEvents(r result) []object {
	const kind = "chat.completion.chunk"
	chunk := func(delta object, finish any) object {
		return withChoices(r, kind, object{"index": 0, "delta": delta, "finish_reason": finish})
	}
	events := []object{chunk(object{"role": "assistant", "content": ""}, nil)}
	events = append(events, eachWord(r, func(word string) object { return chunk(object{"content": word}, nil) })...)
	return appendUsageChunk(append(events, chunk(object{}, "stop")), r, kind)
}

func completionChunk(r result, text string, finish any) object {
	return withChoices(r, "text_completion", object{"index": 0, "text": text, "finish_reason": finish})
}

func completionResponse(r result) object { return withUsage(r, completionChunk(r, r.text(), "stop")) }

func completionEvents(r result) []object {
	events := eachWord(r, func(word string) object { return completionChunk(r, word, nil) })
	return appendUsageChunk(append(events, completionChunk(r, "", "stop")), r, "text_completion")
}

func responsesResponse(r result) object {
	content := []object{{"type": "output_text", "text": r.text()}}
	return object{
		"id": "resp-" + r.id, "object": "response", "status": "completed", "model": r.model,
		"output": []object{{"type": "message", "role": "assistant", "content": content}},
		"usage": object{
			"input_tokens": r.prompt, "output_tokens": r.output, "total_tokens": r.prompt + r.output,
			"input_tokens_details": object{"cached_tokens": r.cached},
		},
	}
}

func responsesEvents(r result) []object {
	created := object{"id": "resp-" + r.id, "object": "response", "status": "in_progress", "model": r.model, "output": []object{}}
	events := []object{{"type": "response.created", "response": created}}
	events = append(events, eachWord(r, func(word string) object { return object{"type": "response.output_text.delta", "delta": word} })...)
	return append(events, object{"type": "response.completed", "response": responsesResponse(r)})
}

func messageResponse(r result) object {
	return object{
		"id": "msg_" + r.id, "type": "message", "role": "assistant", "model": r.model, "stop_reason": "end_turn",
		"content": []object{{"type": "text", "text": r.text()}},
		"usage":   object{"input_tokens": r.prompt - r.cached, "cache_read_input_tokens": r.cached, "output_tokens": r.output},
	}
}

func messageEvents(r result) []object {
	start := messageResponse(result{id: r.id, model: r.model, prompt: r.prompt, cached: r.cached})
	start["content"] = []object{}
	start["stop_reason"] = nil
	events := []object{
		{"type": "message_start", "message": start},
		{"type": "content_block_start", "index": 0, "content_block": object{"type": "text", "text": ""}},
	}
	events = append(events, eachWord(r, func(word string) object {
		return object{"type": "content_block_delta", "index": 0, "delta": object{"type": "text_delta", "text": word}}
	})...)
	return append(events,
		object{"type": "content_block_stop", "index": 0},
		object{"type": "message_delta", "delta": object{"stop_reason": "end_turn"}, "usage": object{"output_tokens": r.output}},
		object{"type": "message_stop"})
}

func promptOnlyResponse(r result, field string, item object) object {
	return object{"object": "list", "model": r.model, field: []object{item}, "usage": object{"prompt_tokens": r.prompt, "total_tokens": r.prompt}}
}

func realtimeEvents(r result) []object {
	events := eachWord(r, func(word string) object { return object{"type": "transcription.delta", "delta": word} })
	usage := object{"prompt_tokens": r.prompt, "completion_tokens": r.output, "total_tokens": r.prompt + r.output}
	return append(events, object{"type": "transcription.done", "text": r.text(), "usage": usage})
}

// ollamaAPI describes one of Ollama's two APIs that generate text. They differ in the field that has the text.
func ollamaAPI(path string, request func(model, prompt string) object, withText func(string) object) *api {
	line := func(r result, text string) object {
		o := withText(text)
		o["model"] = r.model
		o["done"] = false
		return o
	}
	final := func(r result, text string) object {
		o := line(r, text)
		o["done"] = true
		o["done_reason"] = "stop"
		o["prompt_eval_count"] = r.prompt
		o["eval_count"] = r.output
		return o
	}
	return &api{
		path: path, request: request, format: jsonLines, billsPrompt: true, billsOutput: true,
		response: func(r result) object { return final(r, r.text()) },
		events: func(r result) []object {
			return append(eachWord(r, func(word string) object { return line(r, word) }), final(r, ""))
		},
	}
}

func llamaFinal(r result, text string) object {
	return object{
		"content": text, "stop": true, "stop_type": "eos", "model": r.model, "truncated": false,
		"tokens_evaluated": r.prompt, "tokens_predicted": r.output,
		"timings": object{"cache_n": r.cached, "prompt_n": r.prompt - r.cached, "predicted_n": r.output},
	}
}

func sglangOutput(r result, text string, finish any) object {
	return object{"text": text, "meta_info": object{
		"id": r.id, "finish_reason": finish, "prompt_tokens": r.prompt, "completion_tokens": r.output, "cached_tokens": r.cached,
	}}
}

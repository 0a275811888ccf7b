package answer

import (
	"slices"

	"kvca/internal/jsonwalk"
	"kvca/proxy/request/apierror"
)

// The fields are what a Scanner reads from a response or an event. The shapes below say where each
// API has them. Whatever a shape does not name is skipped, such as the metadata, tools and prompt
// that an engine repeats from the request.
const (
	_ jsonwalk.Field = iota

	// The numbers of a usage object, or of an engine's own API.
	// Each name has its own field, since a proxy may write the names of several APIs side by side.
	promptTokens
	inputTokens
	completionTokens
	outputTokens
	cachedTokens
	inputCachedTokens
	vendorCachedTokens // Mistral's or DeepSeek's
	totalTokens
	cacheReadTokens  // Anthropic's, which its inputTokens leaves out
	cacheWriteTokens // likewise
	audioSeconds
	// The sums over Anthropic's iterations. Its other counts leave out some, such as a compaction.
	iterationInputTokens // with those that were written to a cache
	iterationCachedTokens
	iterationOutputTokens
	prefillNanos // Ollama's
	// The numbers of llama.cpp's timings.
	timedCachedTokens
	timedPromptTokens // without the cached ones
	timedOutputTokens
	prefillMillis
	endOfCounts

	textField      // generated text
	argumentsField // a tool call's arguments, as text or as an object
	wholeTextField // TGI's, which its last event repeats
	modelField
	typeField
	objectField
	errorField
	detailField    // where web frameworks have their errors
	resultField    // a field that only a response has
	usageField     // whether or not it has counts
	progressField  // llama.cpp's report of a prefill
	choicesField   // of a chat or completion
	choiceField    // one of them
	indexField     // of a choice, or of a response in a batch
	finishField    // the finish_reason of a choice
	roleField      // of a chat's delta
	deltaItemField // any other field of the delta that is not text
	stopReasonField
	responseField // of an event
	responseIDField
	statusField
	sequenceField
	responseErrorField // the error inside an event's response
	batchAnswerField   // an element of an engine's own list of responses
	doneField          // says whether an event of Ollama or llama.cpp is the last
	nativeFinishField  // SGLang's finish_reason
	nativeFinishTypeField
	codeField     // of an error
	durationField // of a transcript's recording, which vLLM writes as a string
)

type (
	shape   = jsonwalk.Shape
	members = []jsonwalk.Member
)

func at(name string, s *shape) jsonwalk.Member { return jsonwalk.Member{Name: name, Shape: s} }

func field(name string, f jsonwalk.Field) jsonwalk.Member { return at(name, &shape{Field: f}) }

// measured is a field that may be too long to keep.
func measured(name string, f jsonwalk.Field) jsonwalk.Member {
	return at(name, &shape{Field: f, Measured: true})
}

func text(name string) jsonwalk.Member { return measured(name, textField) }

func object(m ...jsonwalk.Member) *shape { return &shape{Members: m} }

func listOf(element *shape) *shape { return &shape{Elements: element} }

// answerOf adds the fields that any API's response may have. An API's own fields come first, since
// they are in each event.
func answerOf(own ...jsonwalk.Member) *shape {
	return object(append(own, field("model", modelField), usageMember, field("error", errorField), field("object", objectField), measured("detail", detailField))...)
}

var (
	inputDetails = object(field("cached_tokens", inputCachedTokens))
	usageCounts  = members{
		field("prompt_tokens", promptTokens), field("completion_tokens", completionTokens), field("total_tokens", totalTokens),
		field("input_tokens", inputTokens), field("output_tokens", outputTokens), field("cached_tokens", cachedTokens),
		at("prompt_tokens_details", object(field("cached_tokens", cachedTokens))),
		// The Realtime API uses the second spelling.
		at("input_tokens_details", inputDetails), at("input_token_details", inputDetails),
		field("cache_read_input_tokens", cacheReadTokens), field("cache_creation_input_tokens", cacheWriteTokens),
		field("num_cached_tokens", vendorCachedTokens), field("prompt_cache_hit_tokens", vendorCachedTokens),
		// The second name is Mistral's.
		field("seconds", audioSeconds), field("prompt_audio_seconds", audioSeconds),
		at("iterations", listOf(object(
			field("input_tokens", iterationInputTokens), field("cache_creation_input_tokens", iterationInputTokens),
			field("cache_read_input_tokens", iterationCachedTokens), field("output_tokens", iterationOutputTokens),
		))),
	}
	usageMember   = at("usage", &shape{Field: usageField, Measured: true, Members: usageCounts})
	timingsMember = at("timings", object(
		field("cache_n", timedCachedTokens), field("prompt_n", timedPromptTokens), field("predicted_n", timedOutputTokens), field("prompt_ms", prefillMillis),
	))
	progressMember = measured("prompt_progress", progressField)

	// results is a list such as the list of embeddings. It is entered, so that it shows at its
	// start.
	results = &shape{Field: resultField, Measured: true, Elements: new(shape)}

	function = object(measured("arguments", argumentsField))
	// chatMessage is a chat's message or delta, also in Ollama's API. Its content may be a list of
	// parts.
	chatMessage = &shape{Others: &shape{Field: deltaItemField}, Members: members{
		at("content", &shape{Field: textField, Measured: true, Elements: &shape{Field: deltaItemField, Members: members{
			text("text"), at("thinking", &shape{Field: textField, Measured: true, Elements: object(text("text"))}),
		}}}),
		text("reasoning_content"), text("reasoning"), text("thinking"), field("role", roleField),
		at("tool_calls", listOf(&shape{Field: deltaItemField, Members: members{at("function", function)}})),
		at("function_call", &shape{Field: deltaItemField, Members: function.Members}),
	}}
	openAIShape = answerOf(
		at("choices", &shape{Field: choicesField, Elements: &shape{Field: choiceField, Members: members{
			field("index", indexField), at("delta", chatMessage), field("finish_reason", finishField), text("text"), at("message", chatMessage),
			usageMember, // where Kimi's servers have it
		}}}),
		timingsMember, progressMember, field("type", typeField), at("data", results), at("results", results),
	)

	transcriptShape = object(slices.Concat(openAIShape.Members, members{text("text"), field("duration", durationField)})...)

	messagesShape = answerOf(
		field("type", typeField),
		at("delta", object(text("text"), text("thinking"), text("partial_json"), field("stop_reason", stopReasonField))),
		at("content", &shape{Field: resultField, Measured: true, Elements: object(text("text"), text("thinking"), measured("input", argumentsField))}),
		at("content_block", object(text("text"), text("thinking"))),
		at("message", object(field("model", modelField), usageMember)),
		field("stop_reason", stopReasonField), progressMember,
	)

	textParts      = listOf(object(text("text")))
	responsesShape = answerOf(
		field("type", typeField), text("delta"), field("sequence_number", sequenceField),
		at("response", &shape{Field: responseField, Members: members{
			field("id", responseIDField), field("model", modelField), usageMember, field("error", responseErrorField),
		}}),
		field("id", responseIDField), field("status", statusField), progressMember,
		at("output", &shape{Field: resultField, Measured: true, Elements: object(at("content", textParts), at("summary", textParts), text("arguments"), text("input"))}),
	)

	nativeAnswer = answerOf(
		// Ollama
		at("message", chatMessage), text("response"), text("thinking"), field("done", doneField), field("prompt_eval_count", promptTokens),
		field("prompt_eval_cached_count", cachedTokens), field("eval_count", outputTokens), field("prompt_eval_duration", prefillNanos),
		// llama.cpp
		text("content"), field("stop", doneField), field("index", indexField), field("tokens_evaluated", promptTokens),
		field("tokens_predicted", outputTokens), timingsMember, progressMember,
		// SGLang
		at("text", &shape{Field: textField, Measured: true, Elements: &shape{Field: textField, Measured: true}}),
		at("meta_info", object(slices.Concat(usageCounts, members{
			at("finish_reason", &shape{Field: nativeFinishField, Members: members{field("type", nativeFinishTypeField)}}),
		})...)),
		// TGI
		at("token", object(text("text"))), measured("generated_text", wholeTextField),
	)
	nativeShape = &shape{Members: nativeAnswer.Members, Elements: &shape{Field: batchAnswerField, Members: nativeAnswer.Members}}

	// realtimeShape is the shape of a WebSocket's messages. A transcript has its usage at the top,
	// and response.done in its response.
	realtimeShape = object(usageMember, at("response", object(usageMember)))

	errorShape = object(field("code", codeField))
	// valuesShape has all values of an error object.
	valuesShape = &shape{Members: errorShape.Members, Others: &shape{Field: detailField}}
	// noticeShape has the fields in which proxies and API gateways say what happened to a request.
	noticeShape = object(
		measured("message", detailField), measured("msg", detailField), measured("code", detailField), measured("status", detailField),
		measured("success", detailField), measured("errors", detailField),
	)
)

// shapeOf returns the shape of an API's responses and events.
func shapeOf(api API) *shape {
	switch {
	case api.Native:
		return nativeShape
	case api.Transcribes:
		return transcriptShape
	case api.Style == apierror.Anthropic:
		return messagesShape
	case api.Style == apierror.Responses:
		return responsesShape
	}
	return openAIShape
}

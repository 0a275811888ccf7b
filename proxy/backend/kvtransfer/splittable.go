package kvtransfer

import (
	"bytes"
	"cmp"
	"slices"

	"kvca/proxy/backend/bodyfilter"
)

// The paths whose requests can be disaggregated.
const (
	chatPath        = "/v1/chat/completions"
	completionsPath = "/v1/completions"
	responsesPath   = "/v1/responses"
	messagesPath    = "/v1/messages"
	tokensPath      = "/inference/v1/generate" // vLLM only
	generatePath    = "/generate"              // SGLang only
)

// samplingField holds the limits of output at tokensPath and generatePath.
const samplingField = "sampling_params"

// VLLMObstacle says what keeps a request from being disaggregated between vLLM engines, such as
// "the path /v1/embeddings" or "the field n". It returns "" if both engines would see the same
// single prompt, and use the transfer parameters once. The text contains nothing that the client
// controls.
func VLLMObstacle(path string, body bodyfilter.Text) string {
	switch path {
	case chatPath, messagesPath:
	case completionsPath:
		if batchSize(body, "prompt") != 0 {
			return "the list in the field prompt"
		}
	case responsesPath:
		if obstacle := storedResponseObstacle(body); obstacle != "" {
			return obstacle
		}
		if hasBuiltInTools(body) {
			return "a built-in tool in the field tools"
		}
	case tokensPath:
		return tokensObstacle(body)
	default:
		return "the path " + path
	}
	return vllmSamplingObstacle("", body)
}

// tokensObstacle is VLLMObstacle for tokensPath.
func tokensObstacle(body bodyfilter.Text) string {
	sampling, ok := samplingParams(body)
	if !ok {
		return "the field " + samplingField + ", which is not one object"
	}
	return cmp.Or(
		memberObstacle("", body, []string{"features", "content_parts"}), // media
		vllmSamplingObstacle(samplingField+".", sampling),
	)
}

// samplingParams returns a body's sampling_params, or false unless those are one object.
func samplingParams(body bodyfilter.Text) (object bodyfilter.Text, ok bool) {
	found, err := body.Find(samplingField)
	if err != nil || len(found) != 1 || found[0][0] != '{' {
		return bodyfilter.Text{}, false
	}
	return bodyfilter.Text{Data: found[0]}, true
}

// vllmSwitches must be off in a disaggregated request. Most make the decode engine compute the
// prompt itself. Where a prompt is truncated depends on the limit of output tokens, which differs
// between the subrequests.
var vllmSwitches = []string{
	"echo", "prompt_logprobs", "prompt_logprob_token_ids", "skip_reading_prefix_cache", "prompt_embeds", "use_beam_search",
	"truncate_prompt_tokens", "truncation",
}

// vllmSamplingObstacle looks at the object that has a request's sampling parameters. prefix leads
// to that object from the body.
func vllmSamplingObstacle(prefix string, object bodyfilter.Text) string {
	return cmp.Or(
		memberObstacle(prefix, object, vllmSwitches, "false", `"disabled"`),
		memberObstacle(prefix, object, []string{"n", "best_of"}, "1"),
	)
}

// memberObstacle returns the first field for which allAre is false, or returns "".
func memberObstacle(prefix string, object bodyfilter.Text, names []string, values ...string) string {
	if allAre(object, names, values...) {
		return ""
	}
	if _, err := object.Find(); err != nil {
		return "a body that is not valid JSON"
	}
	i := slices.IndexFunc(names, func(name string) bool { return !allAre(object, []string{name}, values...) })
	return "the field " + prefix + names[i]
}

// SGLangObstacle is VLLMObstacle for SGLang. It returns "" if the path accepts a bootstrap room,
// and the decode engine's response would be complete. That response lacks the log probabilities of
// the prompt. Engines with a role reject several choices, and themselves reject the built-in tools
// that they would have to run.
func SGLangObstacle(path string, body bodyfilter.Text) string {
	const largeBatch = "a batch of too many prompts"
	switch path {
	case chatPath, messagesPath:
	case completionsPath:
		if batchSize(body, "prompt") > maxBatch {
			return largeBatch
		}
		if !allAre(body, []string{"echo"}, "false") && !allAre(body, []string{"logprobs"}) {
			return "the field echo, together with logprobs"
		}
	case generatePath:
		if batchSize(body, "text", "input_ids") > maxBatch {
			return largeBatch
		}
		if !allAre(body, []string{"return_logprob"}, "false") && !allAre(body, []string{"logprob_start_len"}, "-1") {
			return "the field logprob_start_len"
		}
	case responsesPath:
		if obstacle := storedResponseObstacle(body); obstacle != "" {
			return obstacle
		}
	default:
		return "the path " + path
	}
	if !wantsOneChoice(body) {
		return "the field n"
	}
	// Each engine has only the experts of its own tokens.
	if !allAre(body, []string{"return_routed_experts"}, "false") {
		return "the field return_routed_experts"
	}
	return ""
}

// wantsOneChoice reports whether n is 1, also in the sampling_params of /generate, which may be a
// list.
func wantsOneChoice(body bodyfilter.Text) bool {
	isOne := func(value []byte) bool { return allAre(bodyfilter.Text{Data: value}, []string{"n"}, "1") }
	one := allAre(body, []string{"n"}, "1")
	params, _ := body.Find(samplingField) // allAre got the same error
	for _, p := range params {
		one = one && isOne(p)
		bodyfilter.EachElement(p, func(element []byte) bool {
			one = one && isOne(element)
			return one
		})
	}
	return one
}

// storedResponseObstacle returns "" if a request of the Responses API holds its whole prompt, and
// ends with its connection.
func storedResponseObstacle(body bodyfilter.Text) string {
	return memberObstacle("", body, []string{"background", "previous_response_id", "conversation"}, "false")
}

// hasBuiltInTools reports whether a request of the Responses API may have a tool that the engine
// runs itself. After that tool vLLM would use the transfer's fields again.
func hasBuiltInTools(body bodyfilter.Text) (found bool) {
	lists, _ := body.Find("tools") // storedResponseObstacle gets the same error
	for _, list := range lists {
		found = found || list[0] != '[' && string(list) != "null"
		bodyfilter.EachElement(list, func(tool []byte) bool {
			found = found || !allAre(bodyfilter.Text{Data: tool}, []string{"type"}, `"function"`, `"custom"`, `"namespace"`)
			return !found
		})
	}
	return found
}

// allAre reports whether every field with one of the names is null or spelled as one of the values.
// It is false for a body that can't be read.
func allAre(body bodyfilter.Text, names []string, values ...string) bool {
	found, err := body.Find(names...)
	return err == nil && !slices.ContainsFunc(found, func(v []byte) bool {
		return string(v) != "null" && !slices.Contains(values, string(v))
	})
}

// maxBatch bounds the prompts of one request, since each adds its own fields to the body.
const maxBatch = 4096

// batchSize counts the prompts in the named fields, up to maxBatch+1. It is 0 for a text or a list
// of tokens, which are not a batch.
func batchSize(body bodyfilter.Text, names ...string) (size int) {
	values, _ := body.Find(names...) // an unreadable body is not disaggregated
	for _, v := range values {
		n := 0
		bodyfilter.EachElement(v, func(element []byte) bool {
			if !bytes.ContainsAny(element[:1], `"[`) {
				return false
			}
			n++
			return n <= maxBatch
		})
		size = max(size, n)
	}
	return size
}

package cbr

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// builtinOut names the top-level fields that cannot change the rendered prompt. The
// names come from the request models of vLLM, SGLang, TGI, llama.cpp and the OpenAI
// client, and from what coding agents send; a trailing * stands for any ending.
var builtinOut = namesOf([]string{
	// Sampling and output.
	"temperature", "top_p", "top_k", "min_p", "typical_p", "n", "best_of", "use_beam_search", "early_stopping",
	"max_tokens", "max_completion_tokens", "max_output_tokens", "min_tokens", "max_tool_calls",
	"stop", "stop_sequences", "stop_token_ids", "stop_regex", "no_stop_trim", "include_stop_str_in_output",
	"ignore_eos", "bad_words", "allowed_token_ids", "seed",
	"presence_penalty", "frequency_penalty", "repetition_penalty", "length_penalty", "repetition_detection",
	"logit_bias", "logprobs", "top_logprobs", "prompt_logprobs", "logprob_token_ids", "echo",
	"skip_special_tokens", "spaces_between_special_tokens",
	"thinking_token_budget", "include_reasoning", "separate_reasoning", "stream_reasoning", "reasoning_control",
	"structured_outputs", "guided_*", "structural_tag", "regex", "ebnf", "grammar", "json_schema",
	"custom_logit_processor", "logits_processors", "prediction", "sampling_logprobs_mode", "watermark", "watermarking",
	// Transport and accounting.
	"stream", "stream_options", "stream_interval", "sse_ping_interval", "include", "background", "store", "metadata", "user",
	"safety_identifier", "service_tier", "priority", "request_id", "rid", "session_id", "trace_id",
	"client_metadata", "litellm_metadata", "access_programs", "betas",
	"prompt_cache_key", "prompt_cache_options", "prompt_cache_retention", "n_cache_reuse", "moderation",
	"kv_transfer_params", "ec_transfer_params", "bootstrap_*",
	"routed_dp_rank", "data_parallel_rank", "disagg_prefill_dp_rank",
	"routed_experts_prompt_start", "routed_experts_start_len", "enable_response_messages", "mm_payload",
	"vllm_xargs", "custom_params", "custom_labels", "return_*",
})

// rendered names the top-level fields that engines are known to render, or to render by: they can
// change a prompt from its start. The prompt itself, the tools and the system text have places of
// their own (write.go), and so have responses' formats (answer_format.go).
var rendered = namesOf([]string{
	"model", "messages", "input", "prompt", "tools", "functions", "function_call",
	"documents", "chat_template", "chat_template_kwargs", "reasoning_effort", "reasoning", "thinking", "task", "tool_prompt",
	"add_generation_prompt", "continue_final_message", "add_special_tokens", "truncate_prompt_tokens", "truncation_side",
	"media_io_kwargs", "mm_processor_kwargs", "cache_salt", "extra_key", "lora_path", "input_ids", "input_embeds", "prompt_embeds",
	"session_params", "suffix", "verbosity", "modalities", "output_config",
	"text", "truncation", "previous_response_id", "conversation",
	// Of engines' own endpoints.
	"inputs", "template", "think", "raw", "context", "images", "image_data", "audio_data", "video_data",
	"input_prefix", "input_suffix", "input_extra", "system_prompt",
})

// Native endpoints have their own names for sampling and accounting. These are left out only there,
// since their meaning elsewhere is unknown.
var (
	ollamaOut   = namesOf([]string{"options", "keep_alive", "format"})
	generateOut = namesOf([]string{"parameters", "sampling_params"})
	tokenIDsOut = namesOf([]string{"sampling_params", "token_offsets", "output_mode", "reasoning_ended", "reasoning_parser_kwargs"})
	completeOut = namesOf([]string{
		"n_predict", "n_probs", "n_keep", "n_discard", "n_indent", "n_cmpl", "id_slot", "cache_prompt", "samplers", "json_schema",
		"adaptive_*", "dynatemp_*", "xtc_*", "dry_*", "mirostat*", "repeat_last_n", "repeat_penalty", "top_n_sigma", "min_keep",
		"t_max_*", "timings_per_token", "post_sampling_probs", "response_fields",
	})
)

// alwaysIn are the fields that no configuration may leave out: without them all
// requests would look the same.
var alwaysIn = []string{"model", "messages", "input", "prompt"}

// Options changes, for one model, where its requests' top-level fields stand in the
// CBR. All nodes of a cluster must have the same, or they do not share prefixes. In each
// list a trailing * stands for any ending; the first list that has a name counts.
type Options struct {
	// Out are fields to leave out. One that the engine does render makes requests
	// with different prompts look alike: they are then sent to caches that don't help.
	Out []string
	// Behind lists fields to encode after the last message, like unknown fields, so a change in one
	// invalidates only the last block. A field that the engine renders before the messages makes
	// different prompts look alike, as with Out.
	Behind []string
	// In are fields to take in before the messages: unknown ones that the engine renders, an
	// response's format, or some of the built-in list. Each distinct value of such a field starts a
	// chain of its own.
	In []string
	// Order is in which order the model's template prints tools and system text.
	// Default: by the model's name.
	Order Order
}

// Rules are Options made ready for use. They are immutable, so any number of
// encoders may share them. A nil *Rules is the built-in list.
type Rules struct {
	out, behind, in names
	order           Order
}

// Compile checks Options and makes Rules of them. The error names every fault.
func Compile(options Options) (*Rules, error) {
	var faults []error
	for _, name := range options.Out {
		faults = append(faults, checkName(name), checkMovable("exclude the field", name))
	}
	for _, name := range options.Behind {
		faults = append(faults, checkName(name), checkMovable("move the field", name))
		if slices.Contains(options.Out, name) {
			faults = append(faults, fmt.Errorf("the field %q is both excluded and moved behind the messages: keep one of the two settings", name))
		}
	}
	for _, name := range options.In {
		faults = append(faults, checkName(name), checkIn(name, &options))
	}
	if err := errors.Join(faults...); err != nil {
		return nil, err
	}
	return &Rules{out: namesOf(options.Out), behind: namesOf(options.Behind), in: namesOf(options.In), order: options.Order}, nil
}

func checkName(name string) error {
	if name == "" {
		return errors.New(`field name "": want the name of a top-level field of a request`)
	}
	if star := strings.IndexByte(name, '*'); star >= 0 && star != len(name)-1 {
		return fmt.Errorf("field name %q: a * is allowed only at the end", name)
	}
	return nil
}

func checkMovable(action, name string) error {
	set := namesOf([]string{name})
	for _, needed := range alwaysIn {
		if set.has([]byte(needed)) {
			return fmt.Errorf("%s %q: %s can't be moved or ignored, since it distinguishes one prompt from another", action, name, needed)
		}
	}
	return nil
}

func checkIn(name string, options *Options) error {
	if slices.Contains(options.Out, name) || slices.Contains(options.Behind, name) {
		return fmt.Errorf("include the field %q: it is also excluded or moved behind the messages; keep one of the settings", name)
	}
	if rendered.has([]byte(name)) && !hasNestedFormat([]byte(name)) {
		return fmt.Errorf("include the field %q: it is already included by default", name)
	}
	return nil
}

// position is where a top-level field stands in the CBR.
type position uint8

const (
	outside position = iota // nowhere: it can't change the prompt
	before                  // before the messages
	behind                  // behind them
	// These two are before the messages if the model renders responses' formats.
	answerFormat // else behind them
	nestedFormat // else its field "format" is behind them, and the others are before
)

// positionOf returns a field's position by its name alone. Encoder.positionOf adds the exceptions
// that depend on the request.
func (r *Rules) positionOf(name []byte, ep Endpoint) position {
	if r != nil {
		switch {
		case r.out.has(name):
			return outside
		case r.behind.has(name):
			return behind
		case r.in.has(name):
			return before
		}
	}
	switch {
	case builtinOut.has(name):
		return outside
	case answerFormats.has(name):
		return answerFormat
	case hasNestedFormat(name):
		return nestedFormat
	case rendered.has(name) || string(name) == endpoints[ep].system:
		return before
	case endpoints[ep].out.has(name):
		return outside
	}
	return behind
}

// forcesOut reports whether an operator has asked for the field to be left out,
// which overrides the exceptions to the built-in list.
func (r *Rules) forcesOut(name []byte) bool { return r != nil && r.out.has(name) }

// names is a set of field names and of prefixes of them.
type names struct {
	exact    map[string]struct{}
	prefixes []string
}

func namesOf(list []string) names {
	set := names{exact: make(map[string]struct{}, len(list))}
	for _, name := range list {
		if prefix, ok := strings.CutSuffix(name, "*"); ok {
			set.prefixes = append(set.prefixes, prefix)
		} else {
			set.exact[name] = struct{}{}
		}
	}
	return set
}

func (set *names) has(name []byte) bool {
	if _, ok := set.exact[string(name)]; ok {
		return true
	}
	for _, prefix := range set.prefixes {
		if len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix {
			return true
		}
	}
	return false
}

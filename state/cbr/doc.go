// Package cbr turns the body of a request into its canonical byte representation
// (CBR): a deterministic encoding of everything in the request that can change
// the prompt an engine renders from it. Package chain cuts a CBR into blocks;
// two requests share a prefix of blocks if, and as far as, engines can share the
// cache of their prompts.
//
// # Included fields and their order
//
// Fields that engines are known to render (rules.go) come before the messages, since changing one
// can change the prompt from its start. They are the configuration. Fields known not to affect the
// prompt are left out: sampling, output, transport and accounting. Unknown fields follow the last
// message as one digest, so one that changes with each request costs the last block, not the
// conversation. Options lets an operator move any field for a model. There are two exceptions to
// what is left out: kv_transfer_params is included when it carries prompt_token_ids, which replace
// the prompt; and max_tokens and max_completion_tokens are included when truncate_prompt_tokens is
// negative, because the prompt is then cut to leave room for them.
//
// A response's format and the choice of tools are in that digest too, unless the model is known to
// render them (answer_format.go). Most engines make a grammar of them and leave the prompt alone,
// so five questions about one document share its cache, whatever their JSON schemas.
//
// Some nested fields are left out because no engine renders them: a content part's cache_control
// and prompt_cache_breakpoint, which clients move to the newest message on each turn; the status of
// a responses item, and its id unless that is how the item is referenced; a system text's first
// line if it begins with x-anthropic-billing-header, or on /v1/messages the whole system block; and
// the thinking budget.
//
// # Tools and system text
//
// Tools and the leading system text are encoded in the order in which the model's template prints
// them, so a change invalidates as much of the CBR as of the engine's cache. System text is the
// field system or instructions, or else the first message of a chat, if its role is system or
// developer. All nodes have to use the same order for a model.
//
// # Media
//
// A part with an image, audio, video or a file is encoded as a digest, padded to the length of a
// text with as many tokens, at a fixed rate for each kind (media.go): a photo of 3 MB in base64 is
// a thousand tokens to an engine. Of a body without a chain, such as embeddings, media count for
// its load: fields such as image, image_url and input_audio, and base64 data URLs, at any depth.
//
// # What counts as the same
//
// Engines read the top level, a message (or item of a responses input) and a content part into
// fixed schemas. There, the order of fields does not matter, a null is as good as none, and a
// number is its value: 1, 1.0 and 10e-1 are one. A string as content is a list of one text part,
// and a string within such a list is one too; the texts of responses may be called input_text or
// output_text, by the role of their item. A string input is a list of one user item, an item
// without a type is a message, and a list of one completion prompt is that prompt.
//
// Below these levels (tool schemas, tool calls, documents, template arguments,
// unknown fields) templates print what they were given. There, everything counts
// as written, except white space and the way a string is escaped.
//
// Of fields with the same key the last one counts, everywhere; where order
// matters, it stands at the place of the first, as in a Python dictionary.
//
// # Format
//
// Text is UTF-8, its JSON escapes decoded. An escaped surrogate without its other
// half, which Python's parser lets pass, becomes the three bytes that UTF-8 would
// have for it. The bytes F7 to FF therefore never occur in text; framing is made
// of them, and needs no length and no escape:
//
//	CBR     = version endpoint field* [ F7 prompt ] [ digest ]
//	version = "2"
//	endpoint= "c" | "p" | "r" | "m"     chat, completions, responses, messages
//	        | "o" | "g" | "n" | "l"     engines' own: see endpoint.go
//	        | "t"                       likewise
//	field  = key value                 key: text, ended by the value's first byte
//	value   = FE text FF                string
//	        | FD value* FF              array
//	        | FC field* FF             object
//	        | FB number FF              number
//	        | FA | F9 | F8              true, false, null
//	        | digest
//	digest  = F6 kind hex16 "."* FF     kind: i image, a audio, v video, f file, u unknown
//	                                    fields
//	prompt  = value*                    chat, messages: messages; responses: items
//	        | value*                    completions and texts for engines: one
//	                                    string or array of token IDs for each prompt
//	        | value* field value*      the tools, where they come after the system text
//	content = FD part* FF
//	part    = FE text FF                text part with nothing but its text
//	        | digest                    media
//	        | value                     any other
//
// The fields of the configuration are sorted by the bytes of their keys, tools and system text
// aside, and the fields of messages and parts as well, after a role, a type and the ID of the call
// that is answered (tool_call_id, tool_use_id). Objects below keep the order they came in. The
// field that holds the endpoint's prompt (messages, prompt or input) has no name and no end, and
// only the digest of unknown fields follows it: what a longer conversation adds comes after all
// messages that the shorter one has. The F7 sets an empty prompt apart from none. A prompt of
// another kind than the endpoint takes is encoded as part of the configuration. The value of
// "content" in a message, of "system" in a request to messages, and of a tool's output there and in
// responses, is a content unless it is neither string nor array.
//
// A number where only its value matters is an optional minus, its significant
// digits, and, unless it is zero, "e" and the power of ten they count: 1e2 for 100,
// 15e-1 for 1.50, and 0 for every zero. An exponent of more than 18 digits is kept
// as it is: "E", an optional minus, its digits, "+", and what to add to it. Other
// numbers are spelled as in the body.
//
// A writer that is also a Marker is notified where each of the last messages ends: a follow-up
// repeats the messages of the request before it, so one of these ends is that request's own, even
// where it falls inside a block.
//
// The grammar can be read back without ambiguity, so two requests have the same
// CBR only if they are the same by the rules above.
//
// # How it is read
//
// The body is read once, from front to back, checked against strict JSON and encoded in the same
// step, without building a tree. An object's fields go to the output in the order they come; only
// where that is not the canonical order, or a key repeats, are the bytes just written put in order.
// The fields of the top level stay where they are and are written to the destination in order.
// After the JSON syntax, the model is the first thing to be validated. The same pass notes where
// the long top-level values lie in the body (LongValues), so that no later reader walks through
// them again.
//
// The Encoder reads from e.body and appends to e.out. A method that reads returns false for a
// faulty body, and leaves the error in e.err. e.fields locates the fields of the open objects in
// e.out: the fields of an object f begin at f.base, and are dropped from that list when it ends. A
// value is framed if it stands between a tag byte and the end byte.
//
// # Bounds
//
// The output is at most twice the body and a few bytes, besides what 256 pieces of media
// have for their tokens (at most 4 MiB); scratch is in proportion
// to the body: besides the output, 12 bytes for each field of the objects around the
// position being read, and some 30 more where they have to be put in order.
// Arrays and objects nest at most MaxDepth deep. Time is linear in the body, but
// for the sorting of fields. An Encoder keeps scratch of up to a few megabytes
// and does not allocate for ordinary requests once it is warm.
package cbr

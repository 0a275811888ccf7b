// Package cbr turns the body of a request into its canonical byte representation
// (CBR): a deterministic encoding of everything in the request that can change
// the prompt an engine renders from it. Package chain cuts a CBR into blocks;
// two requests share a prefix of blocks if, and as far as, engines can share the
// cache of their prompts.
//
// # What is in, and where
//
// What engines are known to render (rules.go) stands before the messages, since a change of
// it can change the prompt from its start. What is known to change no prompt is out: sampling and
// output, transport and accounting. Whatever is unknown stands behind the last message, as one
// digest: clients add members that change with each request, and there such a member costs
// the last block, not the conversation. An operator may move any member, for a model, by Options.
// Of what is out, kv_transfer_params is in after all when it carries
// prompt_token_ids, which replace the prompt; and max_tokens and
// max_completion_tokens are in when truncate_prompt_tokens is negative, because
// the prompt is then cut to leave room for that many.
//
// Below the top level some members are out that no engine renders. A content part's
// cache_control and prompt_cache_breakpoint: clients move these marks to the newest message
// on each turn. The status of a responses item, and its id unless it is found by that. The
// line that begins with x-anthropic-billing-header at the start of a system text, and whole
// system blocks of messages that begin so. What bounds thinking.
//
// # Tools and system text
//
// Tools stand before the leading system text, or behind it where the model's template prints
// them so: what differs in one of them then costs the cache here what it costs the engine's.
// System text is the member system or instructions, or else the first message of a chat, if
// its role is system or developer. All nodes have to use the same order for a model.
//
// # Media
//
// A part with an image, audio, video or a file stands as a digest, with as many bytes behind
// it as text of its tokens would have, by a fixed rate for each kind (media.go): a photo of 3 MB
// in base64 is a thousand tokens to an engine.
//
// # What counts as the same
//
// Engines read the top level, a message (or item of a responses input) and a
// content part into fixed models. There, the order of members does not matter, a
// null is as good as none, and a number is its value: 1, 1.0 and 10e-1 are one.
// A string as content is a list of one text part, and a string within such a list
// is one too; the texts of responses may be called input_text or output_text, by
// the role of their item. A string input is a list of one user item, an item
// without a type is a message, and a list of one completion prompt is that prompt.
//
// Below these levels (tool schemas, tool calls, documents, template arguments,
// unknown members) templates print what they were given. There, everything counts
// as written, except white space and the way a string is escaped.
//
// Of members with the same key the last one counts, everywhere; where order
// matters, it stands at the place of the first, as in a Python dictionary.
//
// # Format
//
// Text is UTF-8, its JSON escapes decoded. An escaped surrogate without its other
// half, which Python's parser lets pass, becomes the three bytes that UTF-8 would
// have for it. The bytes F7 to FF therefore never occur in text; framing is made
// of them, and needs no length and no escape:
//
//	CBR     = version endpoint member* [ F7 prompt ] [ digest ]
//	version = "2"
//	endpoint= "c" | "p" | "r" | "m"     chat, completions, responses, messages
//	        | "o" | "g" | "n" | "l"     engines' own: see endpoint.go
//	member  = key value                 key: text, ended by the value's first byte
//	value   = FE text FF                string
//	        | FD value* FF              array
//	        | FC member* FF             object
//	        | FB number FF              number
//	        | FA | F9 | F8              true, false, null
//	        | digest
//	digest  = F6 kind hex16 "."* FF     kind: i image, a audio, v video, f file, u unknown
//	                                    members
//	prompt  = value*                    chat, messages: messages; responses: items
//	        | value*                    completions and texts for engines: one
//	                                    string or array of token IDs for each prompt
//	        | value* member value*      the tools, where they come behind the system text
//	content = FD part* FF
//	part    = FE text FF                text part with nothing but its text
//	        | digest                    media
//	        | value                     any other
//
// The members of the configuration are sorted by the bytes of their keys, tools and system
// text aside, and those of messages and parts as well, behind a role, a type and the ID of the
// call that is answered (tool_call_id, tool_use_id). Objects below keep the order
// they came in. The member that holds the endpoint's prompt (messages, prompt or
// input) has no name and no end, and only the digest of unknown members comes behind it:
// what a longer conversation adds comes after all messages that the shorter one has. The F7
// sets an empty prompt apart from none. A prompt of another kind than the endpoint
// takes is encoded as part of the configuration. The value of "content" in a
// message, of "system" in a request to messages, and of what a tool has put out there and in
// responses, is a content unless it is neither string nor array.
//
// A number where only its value matters is an optional minus, its significant
// digits, and, unless it is zero, "e" and the power of ten they count: 1e2 for 100,
// 15e-1 for 1.50, and 0 for every zero. An exponent of more than 18 digits is kept
// as it is: "E", an optional minus, its digits, "+", and what to add to it. Other
// numbers are spelled as in the body.
//
// A writer that is also a Marker is told where each of the last messages ends: a
// follow-up repeats the messages of the request before it, so one of these ends
// is that request's own, even where it falls inside a block.
//
// The grammar can be read back without ambiguity, so two requests have the same
// CBR only if they are the same by the rules above.
//
// # How it is read
//
// The body is read once, from front to back, checked against strict JSON and
// encoded in the same step, without building a tree. An object's members go to
// the output in the order they come; only where that is not the canonical order,
// or a key repeats, are the bytes just written put in order. The members of the
// top level stay where they are and are written to the destination in order. The
// model is judged before anything else that JSON does not forbid.
//
// # Bounds
//
// The output is at most twice the body and a few bytes, besides what 256 pieces of media
// have for their tokens (at most 4 MiB); scratch is in proportion
// to the body: besides the output, 12 bytes for each member of the objects around the
// place being read, and some 30 more where they have to be put in order.
// Arrays and objects nest at most MaxDepth deep. Time is linear in the body, but
// for the sorting of members. An Encoder keeps scratch of up to a few megabytes
// and does not allocate for ordinary requests once it is warm.
package cbr

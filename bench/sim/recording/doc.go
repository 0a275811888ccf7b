// Package recording writes the traces of `kvca record`, and reads all input formats of `kvca plan`
// and `kvca simulate`: those traces, Mooncake's traces, CSV files, access logs, logs of request
// bodies and agent sessions. docs/traffic-files.md describes them.
//
// # The trace format
//
// Each line is one request as JSON, in the order of arrival, except that a request that took more
// than two minutes may come later. The first four fields are Mooncake's. IDs are sequential within
// each file. Fields from ttft_ms on may be absent, which means zero or false.
//
//	timestamp                    the arrival, in ms from the recording's start
//	input_length, output_length  tokens
//	hash_ids                     an id for each 512 tokens of the prompt; equal ids mean equal prefixes
//	cached_length                tokens
//	kvca_version                 1
//	request, model               the line's id; the model's real name
//	units                        ids for each 128 tokens of prompt and response, rounded, as runs of [first, count]
//	ttft_ms, duration_ms         times to the first token, if it was streamed, and to the end
//	engine_number                which engine got the request, counted from 1; it reveals no address
//	follow_up, after             the prompt contains a response; the request that it continues
//	session, parent_session      its session, and the session of its parent
//	agent                        the session is an agent's
//	estimated, kv_events         a token count is an estimate; the KV index took part
//	unanswered                   refused, abandoned or failed; output_length is then the length of another response
//	retries                      the unanswered request that this one repeats; the two count once
//	lost                         requests that the file lacks, beyond the ones counted on earlier lines
//	fleet                        on a model's first line, and after its engines have changed in number
//
// A fleet object has these fields: engines; one engine's gpu_tokens, slots, cpu_tier and
// cpu_tier_size; the gateway's policy, max_active or max_active_auto, and session_wait_ms or
// session_wait_auto; and with_unanswered if all nodes reported unanswered requests. It also has the
// fields of a [Layout], as far as the engines report them: attention, block_tokens, pool_tokens,
// checkpoint_tokens and max_checkpoints. mixed_layouts means that the engines differ in their kind
// of attention.
//
// Unanswered requests count as demand. Requests that a tenant's limit rejected are not recorded,
// since more engines would not help them. A recorder that falls behind loses requests and records
// how many, and kill -9 loses the last two minutes.
//
// # Reading
//
// A long file is read twice: once to find its peak, and once to load the peak. The loaded requests
// must fit into 2 GiB, and so must all requests from a pipe. A large file with a gzip ratio above
// 100 is rejected as a decompression bomb. A truncated file is read up to its end. A row that lacks
// only its output tokens gets the length of another response. With BurstGPT's "Elapsed time", a
// turn waits for the previous response.
//
// An entry is one request while its file is being read. A unit is 128 tokens, and its "name" is an
// ID that is equal for equal prefixes. To name an entry's units is to assign these IDs. Each
// format's reader only turns lines into entries. check.go then checks the entries of every format
// for consistency. It drops duplicate lines, spreads out rounded times, discards impossible
// durations, and warns of what it can't repair. If a file has no prompts, shared prefixes are
// guessed from its sessions or from its cached tokens.
package recording

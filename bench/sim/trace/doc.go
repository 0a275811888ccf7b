// Package trace describes the requests that clients send to a fleet, in virtual time. Recorded
// traces and generated workloads share one representation.
//
// # The representation
//
// A Trace is a list of sessions, and a session is a list of requests. A request waits for the
// response to an earlier one (After), and then for its client's think time (Think). So a slow fleet
// receives requests more slowly, as in real life. A session begins at its Start or, in a closed
// loop (Trace.Lanes), when another has ended. If a trace has stages (Trace.Stages), each stage
// waits for the end of the previous one.
//
// A trace has no text. A prompt is a list of "names", one for each unit of UnitTokens tokens. A
// name is a chained hash that stands for the whole prompt up to there, so two prompts share a
// prefix exactly as far as their names are equal. That is all that a prefix cache or a router can
// learn from a prompt. An incomplete last unit has no name, since no engine caches it.
//
// # Recorded traces
//
// Open reads two formats, and detects the format from the first line.
//
// Mooncake (FAST'25) has one request per line. Its hash_ids identify the prompt's blocks of 512
// tokens and are already chained. Each block is split into four units. Timestamps of the published
// files are quantised to 3 s, about ten requests at once, so a raw replay would measure bursts that
// never happened. The requests of one timestamp are therefore spread uniformly (by the seed) until
// the next timestamp, over 3 s at most. The format does not link requests, so each is a separate
// session. A request counts as a follow-up if its second block has occurred before, since the first
// block is a system prompt that all share.
//
// Agent sessions (kv-cache-tester, run-length form) have one request per line. Their IDs identify
// blocks of 64 tokens by content, and are local to a session. Open chains them, starting from the
// names of the session and the model, since a cache serves one model. In this format, a "chain" is
// the sequence of one agent's requests. There are three things to know:
//
//   - A request's think time is recorded from the end of the previous request in its chain. If it
//     is missing, the gap between the timestamps is used.
//   - A sub-agent (session/sN) is a separate chain in its parent's session. Its clock starts at 0.
//     Only its position in the file, after the request that spawned it, shows when it started. It
//     waits for that request's response. The parent's next request does not wait for the sub-agent,
//     because its recorded think time covers that time.
//   - The prefix that sessions have in common, about 14,000 tokens of tools and instructions, is
//     not visible in session-local IDs. Reuse across sessions is therefore understated.
//
// Requests longer than Options.MaxTokens are left out. A request that waited for such a request
// waits for its predecessor instead, with both think times added. Trace.LeftOut counts the omitted
// requests.
//
// # Generated workloads
//
// Ladder has many prompts with a few long prefixes, and Climb has the same at increasing rates.
// Tenants has conversations with many system prompts, and Burst adds a sudden hot prefix to those.
// In three more workloads, decoding takes most of the time: LongAnswers has single questions after
// a few shared prompts, LongSessions has agents with long contexts that all run from the start, and
// Rollouts is a batch with several samples of each prompt. RolloutSteps is a sequence of such
// batches, whose samples may be episodes of many turns. LongAgents is the traffic of published runs
// on GPUs. Mixed puts several kinds of client on one fleet, and labels each request with its kind
// (Request.Client). Applications does the same for clients that DrawApplications has drawn at
// random.
//
// A generator takes its numbers from a draw, which is a random source. A text builds a prompt from
// "contents": numbers that stand for messages, so that equal contents are equal text. mix hashes
// several numbers into one content, so its arguments decide which prompts share that message. A
// speaker generates the turns of one session.
//
// Each workload depends only on its options and seed, and each session has its own random source.
// So the same seed at a higher rate or for a longer time gives the same sessions, only closer
// together or more of them. Generated prompts record where their messages end (Marks), for gateways
// that use message boundaries.
package trace

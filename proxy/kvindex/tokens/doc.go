// Package tokens finds a request's tokens within a time budget, for the lookup in the KV index.
//
// # Methods
//
// There are five methods, tried in this order (method.go, call.go).
//
//	render    vLLM's renderer takes the request itself, byte for byte: exact by
//	          construction, media included
//	tokenize  vLLM's and SGLang's /tokenize takes a body spliced from the request's
//	          own spelling, with the arguments that a chat endpoint adds for its
//	          template
//	llamacpp  /apply-template, then /tokenize
//	tgi       /chat_tokenize, or /tokenize
//	local     Config.Local, from the model's files
//
// Requests to /v1/messages and /v1/responses can only be rendered, each by its own endpoint.
//
// The local method costs no round trip, so it comes first as soon as a self-test has found it equal
// to what the engine says (Config.Preference may say otherwise). For each model, a method is
// untested, working, absent or dropped. It is absent if the engine lacks the path, and one request
// tries it again every few minutes. It is dropped if it was wrong, until a self-test finds it
// right. Dropping a method invalidates its cached results. A prompt that came as token ids needs no
// method at all.
//
// The local method is also dropped if engines keep counting other numbers of tokens
// (ReportMiscount). It gets no chat that the engine is known to render in its own way, such as one
// with tools on SGLang.
//
// # A request's path
//
// The cache is asked first. Then the request joins the flight for its key, which is one
// tokenization in progress, or begins one. Equal requests share a flight. It waits for as long as
// its budget, which grows with the prefill that is at stake. A flight without waiters continues in
// the background, and what it finds serves the next turn. If its own tokens are not available, a
// request gets the tokens of its latest cached earlier turn, which are a prefix of its prompt.
// Failing that, it gets a Failure.
//
// The caller guarantees that they are a prefix (Request.Earlier). A template may end a prompt with
// something that the next turn's does not repeat (an empty thought, say): some tokens in the last
// block, which a lookup then finds in no cache.
//
// One engine is asked, chosen by rendezvous hashing of the key. Others, up to three in all, are
// asked only if it can't be reached, disconnects or returns a 5xx.
//
// # Ownership
//
// A Service owns its flights, one goroutine each. Close cancels and waits for them. A flight has
// its own copy of the body (/tokenize's body is made from it, for as long as that call takes), so
// the caller's is free once Tokens returns. Entries of the cache are never changed and results
// share their slices. Locks: Service.mu, then the model's; neither is held during a call.
//
// # Bounds
//
// Tokens remembered: CacheBytes. Calls: MaxPerEngine to an engine, none queued; 256 prompts that
// wait for a core to be tokenized locally; MaxBackground in the background; MaxBodyBytes of bodies
// in all. A flight ends after callTimeout, though a local tokenizer that has begun can't be
// stopped. Responses: twice as many tokens as the CBR has bytes and 4,096 more (a million more
// where there are media); 16 bytes read for each of those and 1 MiB more, and where there are media
// 8 times the body, 64 MiB in any case; errors to 256 bytes. Tracked models: 1,024, the least
// recently used forgotten first.
package tokens

// Package rival models other routers' routing rules, as competitors in the virtual-time simulator.
// The models are written from the routers' published formulas, and contain no code from those
// routers or from KVCA's own.
//
// A Fleet is the gateways of one router. For each gateway it keeps
//
//	belief   its approximate prefix index, to which it adds each request that it routes (belief.go)
//	active   the units that the running requests at each backend use (books.go)
//	books    the loads that it has booked itself or received from other gateways (books.go)
//
// and the engines' metrics ("figures") as of the last scrape. From these it builds a selection
// (selection.go), from which a rule chooses a backend. The rules choose as follows:
//
//	smg                The longest match, if it exceeds a share of the prompt and its holder's load
//	                   is not far above the mean; otherwise the fewest requests. Overloaded workers
//	                   are skipped while others remain. Thresholds .3, 64 and 1.5; a tree of
//	                   67,108,864 characters per worker, trimmed every 60 s; overloaded at 8 waiting
//	                   requests or 80 % KV usage, scraped every 10 s.
//	smg-library        As smg, but it does not detect overload. Thresholds .5, 32 and 1.1; 10,000
//	                   characters, trimmed every 30 s.
//	smg-prefill-cost   The fewest estimated seconds of prefill and KV pressure, using KV events.
//	                   1,024 tokens per request; .15 s of pressure.
//	llm-d              The highest 3 prefix + 2 queue + 2 (1 - KV usage), from scraped metrics. As
//	                   in all llm-d rules, saturated pods are skipped while others remain. Hash
//	                   lists of the caches' size, updated 10 ms late; scraped every 50 ms; saturated
//	                   at 5 waiting requests or 80 % KV usage.
//	llm-d-no-hit-lru   As llm-d, plus 2 for the pod that has gone longest without a request that
//	                   matched nothing.
//	llm-d-affinity     The fewest uncached tokens in flight, among the pods that have 80 % of the
//	                   prompt. Affinity ends at 286,704 more tokens in flight.
//	llm-d-requests     The fewest requests, among the same pods.
//	llm-d-precise      As llm-d-affinity, using KV events without delay.
//	dynamo             The fewest blocks to prefill plus blocks in use. Overlap credit 1,
//	                   temperature 0, TTL 120 s.
//	dynamo-events      As dynamo, using KV events without delay. This is Dynamo's default.
//	dynamo-prefill-4   As dynamo-events, with a weight of 4 on blocks to prefill.
//	dynamo-requests    As dynamo-events, plus a weight of 12,288 tokens for each request.
//	dynamo-queue       As dynamo-events. While all workers are busy, requests wait, and the shortest
//	                   prefill goes first. Busy above 8,192 tokens to prefill.
//	dynamo-two-tier    The fewest requests if load is uneven or the match is short; otherwise the
//	                   longest match, using KV events. Thresholds .5, 32 and 1.1.
//	dynamo-sessions    As dynamo for a session's first request. Its other requests follow it,
//	                   without expiry.
//	aibrix             The fewest requests if load is uneven; otherwise the best match among pods
//	                   within one standard deviation above the mean load. Uneven above 8 requests;
//	                   200,000 blocks of 128 characters, kept for 20 min.
//	session-hash       A rendezvous hash of the session.
//	bounded-hash-100   KubeAI's hash ring on the first 100 characters, with bounded load. Load
//	                   factor 1.25; 256 replicas.
//	least-tokens       The fewest prompt tokens of unfinished requests.
//	thunderagent       Pauses the smallest agents between turns, and resumes them in order of size.
//	                   Pauses above .95 of the cache down to .80, and resumes up to .85, every 5 s.
//	oracle             The least time added to all responses, from the true profiles, caches and
//	                   lengths. A prefill counts 4 times.
//
// Each rule's comment cites its source. SMG's library default is not a good deployment: 10,000
// characters are only 2,500 tokens of a worker's cache. The oracle is not a real product: it shows
// what a router could gain with perfect knowledge.
//
// Rules that use KV events see an engine's CPU tier (offloaded KV cache). Dynamo's cost function
// counts a unit there as three quarters of a hit, and the other rules count it as a full hit.
//
// A unit is 128 tokens of a prompt, and its "name" is an ID that is equal for equal prefixes. A pod
// or a worker is a backend, and a holder is a backend that has a prefix cached. If a router's
// blocks are smaller than a unit, the model uses units and keeps the same number of tokens. A
// router that iterates over a hash map in its source breaks ties at random.
package rival

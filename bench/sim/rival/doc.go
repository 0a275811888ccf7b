// Package rival models other routers' routing rules, as competitors in the virtual-time simulator.
// The models are written from the routers' published formulas, and contain no code from those
// routers or from KVCA's own.
//
// A Fleet is the gateways of one router. For each gateway it keeps
//
//	belief   what it takes to be in the engines' caches (belief.go), learned as it routes, as all of these do
//	active   which units the requests at each backend use (books.go)
//	books    the loads that it has booked itself, and been told of (books.go)
//
// and the engines' metrics ("figures") as of the last scrape. From these it builds a selection
// (selection.go), from which a rule chooses a backend. The rules are:
//
//	name               rule                                                                         constants
//	smg                who has the most, if that is more than a share of the prompt and its load    .3, 64, 1.5; tree of 67,108,864 characters
//	                   is not far above the mean; else fewest requests                              a worker, trimmed each 60 s;
//	                   overloaded workers are passed over while others remain                       8 waiting, or 80 % KV usage; 10 s
//	smg-library        the same, but it sees no overload                                            .5, 32, 1.1; 10,000 characters, 30 s
//	smg-prefill-cost   seconds of prefill and KV pressure, by the engines' events                   1,024 tokens a request, .15 s
//	llm-d              3 prefix + 2 queue + 2 (1 - KV usage), scraped; as in all rules of llm-d,    lists of the caches' size, 10 ms late; 50 ms;
//	                   saturated pods are passed over while others remain                           5 waiting, or 80 % KV usage
//	llm-d-no-hit-lru   and + 2 (who had a cold request the longest ago)                             the same
//	llm-d-affinity     fewest uncached tokens in flight, among who has 80 % of the prompt           286,704 tokens more break it
//	llm-d-requests     fewest requests, among the same                                              the same
//	llm-d-precise      as llm-d-affinity, by the engines' events                                    no delay of events
//	dynamo             blocks to prefill + blocks in use                                            overlap credit 1, temperature 0, TTL 120 s
//	dynamo-events      the same by the engines' events, which is Dynamo's default                   no delay of events
//	dynamo-prefill-4   as dynamo-events, with more weight on blocks to prefill                      4
//	dynamo-requests    as dynamo-events, + a weight for each request                                12,288 tokens
//	dynamo-queue       as dynamo-events; while all are busy, requests wait, shortest prefill first  busy above 8,192 tokens to prefill
//	dynamo-two-tier    uneven load or a short match: fewest requests; else who has most, by events  .5, 32, 1.1
//	dynamo-sessions    as dynamo for a session's first request; the others follow it                no expiry
//	aibrix             uneven load: fewest requests; else best match within mean + sigma            8, 1 sigma; 200,000 x 128 characters, 20 min
//	session-hash       rendezvous hash of the session                                               none
//	bounded-hash-100   KubeAI: ring by the first 100 characters, bounded load                       1.25, 256 replicas
//	least-tokens       fewest prompt tokens not yet answered                                        none
//	thunderagent       pauses the smallest agents between turns, resumes them in order of size      .95 down to .80, resumes to .85; each 5 s
//	oracle             least time added to all answers, by true profiles, caches and lengths        a prefill counts 4 times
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

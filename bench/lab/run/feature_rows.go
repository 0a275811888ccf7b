package main

import (
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
	"kvca/proxy/backend/dialect"
)

var smallOnly, largeOnly = []int{small}, []int{large}

// featureRows has each feature through each interface. A new feature gets a row here.
var featureRows = []feature{
	{"chat", both, chatAPI.streamed(0), setup{}}, // its ratio shows the noise
	{"chat-unstreamed", both, chatAPI.whole(), setup{}},
	{"chat-tools", both, agentAPI.streamed(0), setup{}},
	{"completion", both, textAPI.streamed(0), setup{}},
	{"completion-ids", both, idsAPI.streamed(0), setup{}},
	{"messages", both, messagesAPI.streamed(0), setup{}},
	{"responses", both, responsesAPI.streamed(0), setup{}},
	{"embeddings", both, embeddingsAPI.whole(), setup{}},
	{"long-answer", largeOnly, longAnswer, setup{instant: true}},
	{"websocket", both, webSocketEcho(load.Text), setup{}},
	{"websocket-usage", both, webSocketEcho(usageEvent), setup{most: outputTokens}},
	{"gzip-answer", largeOnly, longAnswer, setup{instant: true, gzip: true, most: outputTokens}},

	{"stream-messages", smallOnly, messagesAPI.streamed(100), setup{}},
	{"stream-responses", smallOnly, responsesAPI.streamed(100), setup{}},
	{"stream-gzip", smallOnly, chatAPI.streamed(100), setup{gzip: true, most: outputTokens}},
	{"stream-tls", smallOnly, chatAPI.streamed(100), setup{door: tlsDoor}},
	{"stream-http2", smallOnly, chatAPI.streamed(100), setup{door: http2Door}},
	{"stream-picker", smallOnly, chatAPI.streamed(100), setup{door: pickerDoor}},
	{"stream-split", smallOnly, chatAPI.streamed(100), splitting(engine.NIXLPull)},

	{"tls", both, chatAPI.streamed(0), setup{door: tlsDoor}},
	{"http2", both, chatAPI.streamed(0), setup{door: http2Door}},
	{"picker", both, chatAPI.streamed(0), setup{door: pickerDoor}},
	{"cluster", both, chatAPI.streamed(0), setup{nodeCount: 3, some: metric("kvca_cluster_facts_sent_total")}},

	{"tenant-header", both, chatAPI.streamed(0), setup{
		flags: withTenants + " --trusted-proxy 127.0.0.1/32 --tenant-header X-Tenant", header: [2]string{"X-Tenant", "team-1"},
		sent: `"cache_salt"`, most: metric("kvca_tenant_requests_total", "tenant", "team-1"),
	}},
	// These two are compared with the same nodes and keys without per_user.
	{"per-user", smallOnly, chatAPI.streamed(0).within(1.05), perUserLimits(1)},
	{"per-user-cluster", smallOnly, chatAPI.streamed(0).within(1.05), perUserLimits(3)},
	// All requests have the same key, so they would get 429 if the header were ignored.
	{"user-header", smallOnly, chatAPI.streamed(0), setup{
		flags: withTenants + " --trusted-proxy 127.0.0.1/32 --user-header " + userHeader, header: firstKey, manyUsers: true,
		perUser: "requests_per_second: 10, burst: 1s", most: metric("kvca_tenant_admitted_total"),
	}},
	{"provider", both, agentAPI.streamed(0), setup{flags: withTenants, header: firstKey, provider: true}},
	{"lmcache-tag", both, agentAPI.streamed(0), setup{flags: withTenants, header: firstKey, lmcache: true, sent: dialect.LMCacheTag}},
	// Both tenants use one engine. The metric has the engine's own count of cached tokens, which team-1's responses must not show.
	{"isolation-llamacpp", both, sharedPrompt, setup{
		flags: withTenants, header: firstKey, llamaCpp: true, others: 1,
		some: metric("kvca_tenant_cached_tokens_total", "tenant", "team-1"),
	}},
	{"production", both, agentAPI.streamed(0), production},
	{"production-messages", both, messagesAPI.streamed(0), production},
	{"queue", both, chatAPI.streamed(0), setup{flags: "--max-active 1", clients: 6, slow: true, some: metric("kvca_queue_entries_total")}},
	{"overflow", both, chatAPI.streamed(0), setup{
		flags: "--max-active 2 --queue-wait 1ms --fallback fake=other --overflow fake", others: 3, clients: 4, slow: true,
		some: metric("kvca_fallback_models_total"),
	}},
	{"held-turns", largeOnly, agentAPI.streamed(0), setup{
		flags: "--session-wait 50ms", clients: 6, slow: true, cacheTokens: 150_000, some: metric("kvca_session_waits_total"),
	}},

	{"split", both, agentAPI.streamed(0), splitting(engine.NIXLPull)},
	{"split-ids", largeOnly, idsAPI.streamed(0), splitting(engine.NIXLPull)},
	{"split-answer", largeOnly, longAnswer, splitting(engine.NIXLPull).instantly()},
	{"split-sglang", both, agentAPI.streamed(0), splitting(engine.SGLangRooms)},

	{"index-engine", both, chatAPI.streamed(0), indexHits(ownFeed)},
	{"index-ids", both, idsAPI.streamed(0), indexHits(ownFeed)},
	{"index-by-agent", both, idsAPI.streamed(0), indexHits(agentFeed)},
	{"index-local", both, chatAPI.streamed(0), localTokens},
	{"index-local-tools", both, agentAPI.streamed(0), localTokens},

	// Here a large site has 2,000 tenants, and a small one 10.
	{"page-metrics", both, page("/metrics", "kvca_requests_total"), inUse},
	{"page-status", both, page("/cluster/status", "fake-0"), inUse},
	{"page-keys", both, page("/keys", "team-9"), inUse},
	{"page-requests", smallOnly, page("/requests?limit=100", "answered"), inUse},
	{"page-unfinished", smallOnly, page("/requests?result=unfinished", `"running"`), inUse},
	{"command-status", both, kvcaCommand("status --admin ADMIN", "fake-0"), inUse},
	{"command-keys", both, kvcaCommand("keys --admin ADMIN", "team-9"), inUse},
	{"command-key-create", both, kvcaCommand("key create --admin ADMIN --tenant team-9", "Created"), withState},
	{"command-key-revoke", both, revokeAndRestore(testbed.TenantKey(9)), withState},
	{"command-requests", smallOnly, kvcaCommand("requests --admin ADMIN --result unfinished", "running"), inUse},
	{"command-usage", smallOnly, kvcaCommand("usage DIR/access.log", "team-0"), inUse},
}

const (
	withTenants = "--keys-file DIR/keys.yaml"
	withLog     = " --access-log DIR/access.log"
)

var (
	firstKey = [2]string{"Authorization", "Bearer " + testbed.TenantKey(0)}

	production = setup{
		flags: withTenants + withLog + " --alias alias=fake", header: firstKey, model: "alias",
		sent: `"cache_salt"`, most: metric("kvca_access_log_lines_total"),
	}
	// The simulated engines have a tokenizer of their own, so these lookups don't hit. The engines must report no usage either, or the node
	// would drop the local tokenizer as wrong.
	localTokens = setup{
		flags: "--tokens local --tokenizer TOKENIZER --token-budget 250ms --keep-stream-options", feed: ownFeed, hidesTokens: true,
		most: metric("kvca_index_tokens_total", "source", "local"),
	}
	inUse     = setup{flags: withTenants + withLog, header: firstKey, history: true}
	withState = setup{flags: inUse.flags + " --state-dir DIR/state", header: firstKey, history: true}

	// outputTokens counts only the usage that the node could read in a response.
	outputTokens = metric("kvca_tenant_output_tokens_total")
)

func perUserLimits(nodeCount int) setup {
	without := setup{flags: withTenants, manyKeys: true, nodeCount: nodeCount}
	with := without
	with.perUser = "requests_per_second: 100, tokens_per_second: 100000, concurrent: 4"
	with.most = metric("kvca_tenant_admitted_total")
	with.baseline = &without
	return with
}

func (u use) within(goal float64) use {
	u.goal = goal
	return u
}

func splitting(protocol engine.Protocol) setup {
	return setup{flags: "--split always", split: true, protocol: protocol, most: metric("kvca_splits_total", "result", "ok")}
}

func (s setup) instantly() setup {
	s.instant = true
	return s
}

// indexHits pauses, since a turn must not overtake the events of the one before.
func indexHits(feed eventFeed) setup {
	return setup{
		flags: "--token-budget 250ms", feed: feed, pause: 20 * time.Millisecond,
		most: metric("kvca_index_tokens_total"), some: metric("kvca_index_predicted_tokens_total"),
	}
}

// metric is a name, and labels as name and value in turns.
func metric(nameAndLabels ...string) []string { return nameAndLabels }

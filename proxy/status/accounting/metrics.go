package accounting

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
)

// The upper bounds of the histograms' buckets, in seconds. They are round numbers, like the goals
// that operators set.
var (
	firstTokenBounds = [...]float64{.05, .1, .2, .5, 1, 2, 3, 5, 10, 20, 30, 60, 120, 300}
	waitBounds       = [...]float64{.01, .1, .5, 1, 2, 5, 10, 30, 60, 300}
)

// times are a pair's histograms. Each has one more bucket than bounds.
type times struct {
	firstTokens            [len(firstTokenBounds) + 1]uint64
	waits                  [len(waitBounds) + 1]uint64
	firstTokenSum, waitSum float64
}

func (t *times) observe(r Request) {
	bucket, _ := slices.BinarySearch(waitBounds[:], r.Queued.Seconds())
	t.waits[bucket]++
	t.waitSum += r.Queued.Seconds()
	if first := r.firstToken(); first > 0 {
		bucket, _ = slices.BinarySearch(firstTokenBounds[:], first.Seconds())
		t.firstTokens[bucket]++
		t.firstTokenSum += first.Seconds()
	}
}

// Expected lists what may send requests. Prometheus can't see what a counter had counted before its
// first scrape, so these have their series from the start.
type Expected struct {
	// Tenants are the tenants in the keys file.
	Tenants func() []string
	// Pairs returns each tenant with each model that it may use, or nothing if they are more than
	// most.
	Pairs func(most int) []Pair
	// Models are those that backends serve.
	Models func() []string
}

// Collectors returns the metrics. They are read at each scrape.
func (b *Book) Collectors(expected Expected) []prometheus.Collector {
	return []prometheus.Collector{b.tenantCollector(expected), b.countsCollector(expected), b.timesCollector(expected), b.cacheCollector(expected)}
}

// tenantRow is a tenant's figures over all models.
type tenantRow struct {
	charged int64
	flight
}

func (b *Book) tenantCollector(expected Expected) prometheus.Collector {
	type row = keyed[string, tenantRow]
	table := collect.Rows(func() []row { return sortedRows(b.tenantRows(expected.Tenants()), cmp.Compare) }, func(r row) []string { return []string{r.key} }, "tenant")
	table.Counter("kvca_tenant_tokens_total", "Tokens of the tenant's requests that have ended: those used, or estimated where the engine reported none.",
		func(r row) float64 { return float64(r.value.charged) })
	table.Gauge("kvca_tenant_in_flight", "Requests of the tenant that are in flight on this node.",
		func(r row) float64 { return collect.If(r.key != NoTenant, float64(r.value.InFlight)) })
	table.Gauge("kvca_tenant_waiting", "Requests of the tenant that are queued in this node, for capacity or by session admission.",
		func(r row) float64 { return float64(r.value.Waiting) })
	table.Gauge("kvca_tenant_longest_wait_seconds", "How long the oldest of these requests has waited; absent while none waits.",
		func(r row) float64 {
			return collect.If(r.value.Waiting > 0, r.value.LongestWait.Round(time.Millisecond).Seconds())
		})
	return table
}

func (b *Book) tenantRows(expected []string) map[string]tenantRow {
	b.mu.Lock()
	defer b.mu.Unlock()
	rows := make(map[string]tenantRow, len(b.charged))
	for tenant, charged := range b.charged {
		rows[tenant] = tenantRow{charged: charged}
	}
	addZeros(rows, expected, MaxTenants)
	b.eachFlight(func(pair Pair, f flight) {
		if _, known := rows[pair.Tenant]; !known && len(rows) >= MaxTenants {
			pair.Tenant = Others
		}
		row := rows[pair.Tenant]
		row.add(f)
		rows[pair.Tenant] = row
	})
	return rows
}

func (b *Book) countsCollector(expected Expected) prometheus.Collector {
	type row = keyed[Pair, Counts]
	read := func() []row {
		b.countStreams()
		rows := copyValues(b, b.accounts, func(a *account) Counts { return a.Counts })
		addZeros(rows, expected.Pairs(MaxPairs), MaxPairs)
		return sortedRows(rows, comparePairs)
	}
	table := collect.Rows(read, func(r row) []string { return []string{r.key.Tenant, r.key.Model} }, "tenant", "model")
	table.CounterVec("kvca_tenant_requests_total",
		"Requests that have ended, by result: answered, failed (5xx, or a broken stream), refused (429), invalid (another 4xx), abandoned (the client left).", "result",
		func(r row, emit collect.Emit) {
			for result, name := range resultNames {
				emit(name, float64(r.value[result]))
			}
		})
	tokens := func(name, help string, c Counter) {
		table.Counter(name, help, func(r row) float64 { return float64(r.value[c]) })
	}
	tokens("kvca_tenant_prompt_tokens_total", "Prompt tokens, cached ones included, as engines reported them.", PromptTokens)
	tokens("kvca_tenant_cached_tokens_total", "Prompt tokens served from the cache, as engines reported them.", CachedTokens)
	table.CounterVec("kvca_tenant_cacheable_tokens_total",
		"Prompt tokens of the hit rate, by result: hit or miss. Embeddings, reranking and responses without a count of cached tokens are left out.", "result",
		func(r row, emit collect.Emit) {
			prompt, cached := r.value.hitTokens()
			emit("hit", float64(cached))
			emit("miss", float64(prompt-cached))
		})
	tokens("kvca_tenant_output_tokens_total", "Generated tokens, as engines reported them.", OutputTokens)
	tokens("kvca_tenant_estimated_tokens_total",
		"Estimated prompt and output tokens that no engine has counted, for example of disconnected streams.", EstimatedTokens)
	tokens("kvca_tenant_later_tokens_total", "Tokens of streams after their first output, counted while they run. Flex requests are left out.", LaterTokens)
	table.Counter("kvca_tenant_later_token_seconds_total", "Time that those tokens took; divide by kvca_tenant_later_tokens_total for the time per token.",
		func(r row) float64 { return float64(r.value[LaterTokenMicros]) / 1e6 })
	return table
}

func (b *Book) timesCollector(expected Expected) prometheus.Collector {
	type row = keyed[Pair, times]
	read := func() []row {
		rows := copyValues(b, b.times, func(t *times) times { return *t })
		addZeros(rows, expected.Pairs(MaxTimedPairs), MaxTimedPairs)
		return sortedRows(rows, comparePairs)
	}
	table := collect.Rows(read, func(r row) []string { return []string{r.key.Tenant, r.key.Model} }, "tenant", "model")
	table.Histogram("kvca_tenant_first_token_seconds", "Time from a streamed request's headers to its first token, waits included. Non-streaming requests are left out.",
		firstTokenBounds[:], func(r row) ([]uint64, float64) { return r.value.firstTokens[:], r.value.firstTokenSum })
	table.Histogram("kvca_tenant_wait_seconds", "Time that requests were queued in the gateway, for capacity or by session admission; 0 for those that were forwarded at once.",
		waitBounds[:], func(r row) ([]uint64, float64) { return r.value.waits[:], r.value.waitSum })
	return table
}

func (b *Book) cacheCollector(expected Expected) prometheus.Collector {
	type row = keyed[string, cacheCounts]
	read := func() []row {
		rows := copyValues(b, b.caches, func(m *modelCache) cacheCounts { return m.total })
		addZeros(rows, expected.Models(), maxCacheModels)
		return sortedRows(rows, cmp.Compare)
	}
	table := collect.Rows(read, func(r row) []string { return []string{r.key} }, "model")
	table.CounterVec("kvca_cache_prompt_tokens_total",
		"Prompt tokens of the hit rate, by cause: cached, new, or missed as evicted, elsewhere (on another engine) or lost (on one that restarted or was away).", "account",
		func(r row, emit collect.Emit) {
			for i, name := range accountNames {
				emit(name, float64(r.value[i]))
			}
		})
	table.Counter("kvca_cache_changed_tokens_total", "The part of the new tokens that repeats a conversation behind changed tools, system text or reasoning.",
		func(r row) float64 { return float64(r.value[changedTokens]) })
	table.CounterVec("kvca_cache_follow_ups_total", "Follow-ups whose previous request is known, by result: kept on that request's engine, or moved.", "result",
		func(r row, emit collect.Emit) {
			emit("kept", float64(r.value[keptFollowUps]))
			emit("moved", float64(r.value[followUps]-r.value[keptFollowUps]))
		})
	return table
}

// copyValues copies one of the book's maps under its lock.
func copyValues[K comparable, S, V any](b *Book, from map[K]S, value func(S) V) map[K]V {
	b.mu.Lock()
	defer b.mu.Unlock()
	rows := make(map[K]V, len(from))
	for key, s := range from {
		rows[key] = value(s)
	}
	return rows
}

// addZeros adds a zero for each of the keys that is missing, until there are most rows.
func addZeros[K comparable, V any](rows map[K]V, keys []K, most int) {
	var zero V
	for _, key := range keys {
		if _, has := rows[key]; !has && len(rows) < most {
			rows[key] = zero
		}
	}
}

// keyed is an element of a map.
type keyed[K, V any] struct {
	key   K
	value V
}

func sortedRows[K comparable, V any](rows map[K]V, compare func(a, b K) int) []keyed[K, V] {
	list := make([]keyed[K, V], 0, len(rows))
	for _, key := range slices.SortedFunc(maps.Keys(rows), compare) {
		list = append(list, keyed[K, V]{key, rows[key]})
	}
	return list
}

func comparePairs(a, b Pair) int {
	return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Model, b.Model))
}

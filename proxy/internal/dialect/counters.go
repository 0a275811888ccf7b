package dialect

// Counters are an engine's totals of tokens since its start, over all its clients. A total that the engine does
// not report is 0.
type Counters struct {
	// Prompt includes the tokens that came from the cache.
	Prompt, Generated float64
	// Hits of Queries prompt tokens were found in the cache.
	Queries, Hits float64
}

// Since returns what was counted after an earlier reading. ok is false if a total has fallen, as at a restart.
func (c Counters) Since(earlier Counters) (d Counters, ok bool) {
	d = Counters{c.Prompt - earlier.Prompt, c.Generated - earlier.Generated, c.Queries - earlier.Queries, c.Hits - earlier.Hits}
	return d, min(d.Prompt, d.Generated, d.Queries, d.Hits) >= 0
}

// Plus returns the sums of both.
func (c Counters) Plus(o Counters) Counters {
	return Counters{c.Prompt + o.Prompt, c.Generated + o.Generated, c.Queries + o.Queries, c.Hits + o.Hits}
}

// counterNames are the metrics from which Counters are read. Each is optional.
type counterNames struct {
	prompt, generated string
	// cached is a part of prompt. omitsZero says that it is absent until the first hit.
	cached    string
	omitsZero bool
	// queries and hits count only without cached, since they leave out the tiers behind the GPU.
	queries, hits string
}

// tokenCounts gathers the counters of one exposition.
type tokenCounts struct {
	Counters
	cached    float64
	hasCached bool
}

func (t *tokenCounts) read(names *counterNames, name, rest []byte) {
	switch string(name) {
	case names.prompt:
		addCount(&t.Prompt, rest)
		t.hasCached = t.hasCached || names.omitsZero
	case names.generated:
		addCount(&t.Generated, rest)
	case names.cached:
		addCount(&t.cached, rest)
		t.hasCached = true
	case names.queries:
		addCount(&t.Queries, rest)
	case names.hits:
		addCount(&t.Hits, rest)
	}
}

func (t *tokenCounts) total() Counters {
	c := t.Counters
	if t.hasCached {
		c.Queries, c.Hits = c.Prompt, t.cached
	}
	return c
}

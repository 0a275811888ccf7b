package kvlookup

import (
	"slices"

	"kvca/proxy/kvindex/tokens"
	"kvca/router/fleet"
	"kvca/state/kvindex"
)

// Source is the event stream of one rank of a backend. Scripts rely on its field names.
type Source struct {
	Backend string `json:"backend"`
	Rank    int    `json:"rank"`
	// By is where the events come from: "events" (this node reads them), "agent NAME" or "peer
	// NAME".
	By string `json:"by"`
	// State is connecting, replaying, live or degraded.
	State     string `json:"state"`
	Blocks    int    `json:"blocks"`
	BlockSize int    `json:"block_size"`
	// Problem says what an operator should look at, empty for nothing.
	Problem string `json:"problem"`
	// These count the applied batches and their events, the gaps in their numbers, the replays, the
	// times that the source was emptied (by reason), the unreadable batches, and those for which
	// this node had no space.
	Batches uint64            `json:"batches"`
	Events  uint64            `json:"events"`
	Gaps    uint64            `json:"gaps"`
	Replays uint64            `json:"replays"`
	Resets  map[string]uint64 `json:"resets"`
	Damaged uint64            `json:"damaged"`
	Dropped uint64            `json:"dropped"`
}

// byEvents is a source that this node reads itself.
const byEvents = "events"

// Status is the index's part of /cluster/status.
type Status struct {
	Status   string   `json:"status"` // disabled, learning, live, or lost
	Entries  int      `json:"entries"`
	Blocks   int      `json:"blocks"`
	Bytes    int64    `json:"bytes"`
	MaxBytes int64    `json:"max_bytes"`
	Dropped  uint64   `json:"dropped"`
	Sources  []Source `json:"sources"`
	// Tokenizers says how the prompts of each model are tokenized, and why not
	// otherwise.
	Tokenizers []TokenizerStatus `json:"tokenizers"`
	// Lost are the models that the index covered within the last hour and that have no source any
	// more.
	Lost []string `json:"lost"`
	// Distrusted are the models that the block map decides for, since predictions
	// did not come true.
	Distrusted []string `json:"distrusted"`
}

// TokenizerStatus says how a model's prompts are tokenized.
type TokenizerStatus struct {
	Model string `json:"model"`
	// Way is render, tokenize, llamacpp, tgi or local, or empty for none.
	Way     string            `json:"way"`
	Problem string            `json:"problem"`
	Ways    map[string]string `json:"ways"` // the state of each, and why
}

func newTokenizerStatus(r tokens.Report) TokenizerStatus {
	s := TokenizerStatus{Model: r.Model, Way: r.Method, Problem: r.Problem, Ways: make(map[string]string)}
	for _, way := range r.Methods {
		s.Ways[way.Method] = way.State
		if way.Problem != "" {
			s.Ways[way.Method] += ": " + way.Problem
		}
	}
	return s
}

// Status describes the index. On nil it says "disabled".
func (c *Client) Status() Status {
	s := Status{Status: "disabled", Sources: []Source{}, Tokenizers: []TokenizerStatus{}, Distrusted: []string{}, Lost: []string{}}
	if c == nil {
		return s
	}
	held := c.cfg.Index.Stats()
	s.Entries, s.Blocks, s.Bytes, s.MaxBytes, s.Dropped = held.Entries, held.Blocks, held.Bytes, held.MaxBytes, held.Dropped
	s.Sources = append(s.Sources, c.cfg.Sources()...)
	for _, model := range c.coveredModels() {
		s.Tokenizers = append(s.Tokenizers, newTokenizerStatus(c.cfg.Prompts.Report(model)))
	}
	s.Distrusted = append(s.Distrusted, c.accuracy.banned(c.cfg.Now())...)
	slices.Sort(s.Distrusted)
	s.Lost = append(s.Lost, c.coverage.missing(c.cfg.Now(), c.coveredModels())...)
	disconnected := c.disconnectedModels(s.Sources)
	if s.Lost = append(s.Lost, disconnected...); len(s.Lost) > 0 {
		slices.Sort(s.Lost)
		s.Status = "lost"
	}
	if covered(c.cfg.Pool.All()) && len(disconnected) == 0 {
		s.Status = "learning"
	}
	if c.anyLive(c.cfg.Pool.All()) {
		s.Status = "live"
	}
	return s
}

func (c *Client) coveredModels() []string {
	models := []string{}
	for _, model := range c.cfg.Pool.Models() {
		if members, _ := c.cfg.Pool.Model(model); covered(members) {
			models = append(models, model)
		}
	}
	return models
}

// disconnectedModels lists the models without a live source whose engines did send events before.
func (c *Client) disconnectedModels(sources []Source) []string {
	closed := make(map[string]bool)
	for _, s := range sources {
		closed[s.Backend] = closed[s.Backend] || s.Batches > 0 && s.State == "connecting"
	}
	return slices.DeleteFunc(c.coveredModels(), func(model string) bool {
		backends, _ := c.cfg.Pool.Model(model)
		return c.anyLive(backends) || !slices.ContainsFunc(backends, func(b *fleet.Backend) bool { return closed[b.ID] })
	})
}

func (c *Client) anyLive(backends []*fleet.Backend) bool {
	return slices.ContainsFunc(backends, func(b *fleet.Backend) bool { return c.cfg.Index.HasLiveSource(b.Number) })
}

// Page is the response of /internal/kv-index. Scripts rely on its field names.
type Page struct {
	BlockCount int      `json:"block_count"`
	Blocks     []Block  `json:"blocks"`
	Models     []string `json:"models"`
	Next       uint64   `json:"next,omitempty,string"` // the next page's cursor
	Status     string   `json:"status"`
}

// Block is one block in one tier.
type Block struct {
	Model       string   `json:"model"`
	Tier        string   `json:"tier"`
	TokenCount  int      `json:"token_count"`
	TokenSample []uint32 `json:"token_sample"`
	Workers     []string `json:"workers"`
}

// List returns up to limit blocks from a cursor on; the first is 0. On nil the page is empty.
func (c *Client) List(filter kvindex.Filter, cursor uint64, limit int) Page {
	s := c.Status()
	page := Page{Status: s.Status, BlockCount: s.Blocks, Blocks: []Block{}, Models: []string{}}
	if c == nil {
		return page
	}
	names := make(map[int]string)
	for _, b := range c.cfg.Pool.All() {
		names[int(b.Number)] = b.ID
	}
	list, next := c.cfg.Index.List(filter, cursor, limit, nil)
	for i := range list {
		page.Blocks = append(page.Blocks, rowsOf(&list[i], names, &filter)...)
	}
	page.Models, page.Next = c.coveredModels(), next
	return page
}

// sampleOf are a block's first tokens, as far as the index has them: ids beyond 21
// bits, which no real vocabulary has, are left out.
func sampleOf(b *kvindex.Block) []uint32 {
	return slices.DeleteFunc(append([]uint32{}, b.Sample[:]...), func(token uint32) bool { return token >= 1<<21-1 })
}

// rowsOf has one row for each tier that holds the block.
func rowsOf(b *kvindex.Block, names map[int]string, f *kvindex.Filter) (rows []Block) {
	for t := range kvindex.Tier(kvindex.Tiers) {
		if f.ByTier && f.Tier != t {
			continue
		}
		row := Block{Tier: t.String(), TokenCount: b.BlockSize, TokenSample: sampleOf(b)}
		for _, h := range b.Holders {
			if name := names[int(h.Origin.Backend)]; h.Tiers&(1<<t) != 0 && name != "" {
				row.Model = h.Origin.Model
				row.Workers = append(row.Workers, name)
			}
		}
		if len(row.Workers) > 0 {
			slices.Sort(row.Workers)
			row.Workers = slices.Compact(row.Workers)
			rows = append(rows, row)
		}
	}
	return rows
}

package kvlookup

import (
	"slices"

	"kvca/state/kvindex"
)

// Page is the answer of /internal/kv-index. Scripts rely on its names.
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
		names[int(b.Slot)] = b.ID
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
			if name := names[int(h.Origin.Slot)]; h.Tiers&(1<<t) != 0 && name != "" {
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

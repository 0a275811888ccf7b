package backend

import (
	"cmp"
	"encoding/json"
	"slices"
)

// ContextLength returns how many tokens of prompt and answer the engine takes for a model, or 0 if
// it lists no length. An adapter has that of its base.
func (b *Backend) ContextLength(model string) int64 {
	b.mu.Lock()
	cards := b.engine.cards
	b.mu.Unlock()
	if len(cards) == 1 { // a configured name may differ from the engine's own
		return cards[0].contextLength()
	}
	card := findCard(cards, model)
	return cmp.Or(card.contextLength(), findCard(cards, card.Parent).contextLength())
}

// findCard returns the zero card if none has that ID.
func findCard(cards []ModelCard, id string) ModelCard {
	if i := slices.IndexFunc(cards, func(c ModelCard) bool { return c.ID == id }); i >= 0 {
		return cards[i]
	}
	return ModelCard{}
}

// contextLength is max_model_len, or llama.cpp's meta.n_ctx, in tokens; 0 without either.
func (c ModelCard) contextLength() int64 {
	if c.MaxModelLen > 0 {
		return c.MaxModelLen
	}
	var meta struct {
		Context int64 `json:"n_ctx"`
	}
	_ = json.Unmarshal(c.Extra["meta"], &meta) // an odd member gives no length
	return max(meta.Context, 0)
}

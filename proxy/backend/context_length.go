package backend

import (
	"cmp"
	"slices"
)

// ContextLength returns how many tokens of prompt and answer the engine takes for a model, or 0 if
// it lists no length. An adapter has that of its base.
func (b *Backend) ContextLength(model string) int64 {
	cards := b.cards()
	if len(cards) == 1 { // a configured name may differ from the engine's own
		return cards[0].ContextLength()
	}
	card := findCard(cards, model)
	return cmp.Or(card.ContextLength(), findCard(cards, card.Parent).ContextLength())
}

// findCard returns the zero card if none has that ID.
func findCard(cards []ModelCard, id string) ModelCard {
	if i := slices.IndexFunc(cards, func(c ModelCard) bool { return c.ID == id }); i >= 0 {
		return cards[i]
	}
	return ModelCard{}
}

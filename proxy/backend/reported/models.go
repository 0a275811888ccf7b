package reported

import (
	"iter"
	"maps"
	"slices"

	"kvca/proxy/backend/dialect"
)

// Models has an engine's model list, and the names that its backend serves. The two differ if the
// configuration specifies the names. Its methods replace its maps and slices and never write into
// them, so a copy of Models is independent of the original. The slices that Cards, Names and
// ServedCards return never change, and the caller must not change them.
type Models struct {
	cards      []dialect.ModelCard
	names      []string            // sorted
	onDemand   []string            // sorted; the names that are served only by a prefix
	served     []dialect.ModelCard // see ServedCards
	everServed map[string]bool
	// unlisted has up to dialect.MaxModels names that occur in responses and not in cards.
	unlisted map[string]bool
}

// Cards returns the engine's last model list.
func (m *Models) Cards() []dialect.ModelCard { return m.cards }

// Names returns the names that the backend serves, sorted.
func (m *Models) Names() []string { return m.names }

// ServedCards returns a card for each of Names, in the same order, except for those that
// IsUnloaded.
func (m *Models) ServedCards() []dialect.ModelCard { return m.served }

// EverServed returns the names that the backend serves or has served.
func (m *Models) EverServed() iter.Seq[string] { return maps.Keys(m.everServed) }

// Serves reports whether Names has a name.
func (m *Models) Serves(name string) bool {
	_, found := slices.BinarySearch(m.names, name)
	return found
}

// IsUnloaded reports whether a name is served only by a prefix, and the engine does not list it.
// Such a name counts as an adapter.
func (m *Models) IsUnloaded(name string) bool {
	_, isOnDemand := slices.BinarySearch(m.onDemand, name)
	return isOnDemand && FindCard(m.cards, name).ID == ""
}

// Owner returns the owned_by field of the first card, or "" if the engine lists nothing.
func (m *Models) Owner() string {
	if len(m.cards) == 0 {
		return ""
	}
	return m.cards[0].OwnedBy
}

// Base returns the first served name that is not an adapter, or "" if there is none.
func (m *Models) Base() string {
	if i := slices.IndexFunc(m.served, func(c dialect.ModelCard) bool { return !IsAdapter(c) }); i >= 0 {
		return m.served[i].ID
	}
	return ""
}

// BaseNames returns the base models in the engine's order, or the served names if the engine lists
// nothing.
func (m *Models) BaseNames() []string {
	if len(m.cards) == 0 {
		return CardNames(m.served)
	}
	return CardNames(slices.DeleteFunc(slices.Clone(m.cards), IsAdapter))
}

// NamesWithoutAdapters returns the served names that have no parent model.
func (m *Models) NamesWithoutAdapters() []string {
	adapters := make(map[string]bool)
	for _, c := range m.cards {
		if IsAdapter(c) {
			adapters[c.ID] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(m.names), func(name string) bool { return adapters[name] || m.IsUnloaded(name) })
}

// SetCards stores the engine's model list, and reports whether an ID, a parent or an alias has
// changed.
func (m *Models) SetCards(cards []dialect.ModelCard) (changed bool) {
	changed = !slices.EqualFunc(m.cards, cards, func(a, b dialect.ModelCard) bool {
		return a.ID == b.ID && a.Parent == b.Parent && slices.Equal(a.Aliases(), b.Aliases())
	})
	m.cards = cards
	m.updateServed()
	return changed
}

// SetNames sets the names that the backend serves, and reports whether they have changed. onDemand
// are the names that it serves only by a prefix.
//
// A name stays in EverServed, so that clients get 503 and not 404 while a model's last backend is
// away. Adapters may come and go for months, so beyond dialect.MaxModels names, each new name
// replaces one that is no longer served.
func (m *Models) SetNames(names []string, onDemand ...string) (changed bool) {
	names, onDemand = distinct(slices.Clone(names)), distinct(slices.Clone(onDemand))
	if slices.Equal(names, m.names) && slices.Equal(onDemand, m.onDemand) {
		return false
	}
	m.names, m.onDemand = names, onDemand
	m.updateServed()
	m.everServed = writableCopy(m.everServed)
	for _, name := range names {
		m.everServed[name] = true
	}
	for name := range m.everServed {
		if len(m.everServed) <= dialect.MaxModels {
			break
		}
		if !m.Serves(name) {
			delete(m.everServed, name)
		}
	}
	return true
}

// RemoveName stops serving a name, and reports whether it was served.
func (m *Models) RemoveName(name string) bool {
	at, found := slices.BinarySearch(m.names, name)
	if found {
		m.names = slices.Delete(slices.Clone(m.names), at, at+1)
		m.updateServed()
	}
	return found
}

func (m *Models) updateServed() {
	m.served = make([]dialect.ModelCard, len(m.names))
	for i, name := range m.names {
		m.served[i].ID = name
	}
	for _, card := range slices.Backward(m.cards) { // the first card of a name wins
		if i, isServed := slices.BinarySearch(m.names, card.ID); isServed {
			m.served[i] = card
		}
	}
	m.served = slices.DeleteFunc(m.served, func(c dialect.ModelCard) bool { return m.IsUnloaded(c.ID) })
}

// ForgetUnloadedAdapters removes the adapters that a new model list lacks from EverServed. Call it
// before SetCards. Unlike a base model, an adapter does not come back by itself, so its clients
// should get 404.
func (m *Models) ForgetUnloadedAdapters(cards []dialect.ModelCard) {
	listed := distinct(CardNames(cards))
	m.everServed = maps.Clone(m.everServed)
	for _, c := range m.cards {
		if _, stays := slices.BinarySearch(listed, c.ID); !stays && IsAdapter(c) {
			delete(m.everServed, c.ID)
		}
	}
}

// IsOtherEngine reports whether a new model list comes from another engine than the last list: none
// of the base models is left, or one of them has other weights. Adapters don't count, since they
// come and go while an engine runs.
func (m *Models) IsOtherEngine(cards []dialect.ModelCard) bool {
	before, after := baseModels(m.cards), baseModels(cards)
	if len(before) == 0 || len(after) == 0 {
		return false
	}
	kept := false
	for name, root := range after {
		was, known := before[name]
		if known && root != "" && was != "" && root != was {
			return true
		}
		kept = kept || known
	}
	return !kept
}

// RecordResponseName records whether the current model list lacks a name that a response has
// reported.
func (m *Models) RecordResponseName(name string) {
	if len(m.unlisted) == dialect.MaxModels {
		m.unlisted = nil
	}
	m.unlisted = writableCopy(m.unlisted)
	m.unlisted[name] = FindCard(m.cards, name).ID == ""
}

// WasUnlisted reports whether RecordResponseName has found a name missing from the model list.
func (m *Models) WasUnlisted(name string) bool { return m.unlisted[name] }

// baseModels returns the weights of each model that is not an adapter, by name.
func baseModels(cards []dialect.ModelCard) map[string]string {
	roots := make(map[string]string)
	for _, c := range cards {
		if !IsAdapter(c) {
			roots[c.ID] = c.Root
		}
	}
	return roots
}

// IsAdapter reports whether a card has another model as its parent.
func IsAdapter(c dialect.ModelCard) bool { return c.Parent != "" && c.Parent != c.ID }

// FindCard returns the card with an ID, or the zero card.
func FindCard(cards []dialect.ModelCard, id string) dialect.ModelCard {
	if i := slices.IndexFunc(cards, func(c dialect.ModelCard) bool { return c.ID == id }); i >= 0 {
		return cards[i]
	}
	return dialect.ModelCard{}
}

// CardNames returns the IDs of cards, in their order.
func CardNames(cards []dialect.ModelCard) []string {
	names := make([]string, 0, len(cards))
	for _, c := range cards {
		names = append(names, c.ID)
	}
	return names
}

// distinct sorts names and drops repeated ones.
func distinct(names []string) []string {
	slices.Sort(names)
	return slices.Compact(names)
}

// writableCopy is maps.Clone, but never returns nil.
func writableCopy(set map[string]bool) map[string]bool { return maps.Collect(maps.All(set)) }

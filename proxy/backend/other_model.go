package backend

import (
	"slices"
	"strings"

	"kvca/internal/refresh"
	"kvca/proxy/backend/dialect"
)

// IsOtherModel reports whether an answer of this backend is from another of the fleet's models than the one that was asked for. answered is
// the name in the answer. TabbyAPI, llama.cpp and SGLang answer any request from the model that they have loaded.
//
// Two names often stand for one model, so only a name counts that the fleet serves and the engine itself lists. A file's path, a version, or
// the name behind a proxy's alias is harmless. The first answer with such a name may wait up to 2 s for the engine's list.
func (b *Backend) IsOtherModel(asked, answered string) bool {
	p := b.pool
	if b.Dialect().ChoosesByName {
		return false
	}
	answered = p.ListedName(answered)
	if _, known := p.Model(answered); !known || isVariant(asked, answered) || isVariant(answered, asked) {
		return false
	}
	if p.Adapter(asked) != "" || p.Adapter(answered) != "" || p.MainName(asked) == p.MainName(answered) {
		return false
	}
	if !b.listsModel(answered) {
		return false
	}
	cards := b.cards()
	if own := findCard(cards, asked); own.ID != "" {
		return !namesOneModel(own, findCard(cards, answered))
	}
	return !b.renames(asked, findCard(cards, answered))
}

// listsModel reports whether the engine lists a name of the fleet. Its list is read once more for a name that is new in its answers,
// since it may just have changed its model.
func (b *Backend) listsModel(name string) bool {
	isListed := func() bool { return findCard(b.cards(), name).ID != "" }
	b.mu.Lock()
	isKnown := b.engine.unlistedNames[name]
	b.mu.Unlock()
	if !isKnown && !isListed() {
		b.listGate.Run(refresh.Round{Read: func() bool {
			ReadModels([]*Backend{b})
			b.mu.Lock()
			defer b.mu.Unlock()
			if b.engine.unlistedNames == nil || len(b.engine.unlistedNames) == maxModels {
				b.engine.unlistedNames = make(map[string]bool)
			}
			b.engine.unlistedNames[name] = findCard(b.engine.cards, name).ID == ""
			return false
		}})
	}
	return isListed()
}

// isVariant reports whether a name is another one, or that with a suffix such as Ollama's :latest or LM Studio's :2 for a second instance.
func isVariant(name, base string) bool {
	suffix, found := strings.CutPrefix(strings.ToLower(name), strings.ToLower(base))
	return found && (suffix == "" || suffix[0] == ':')
}

// namesOneModel reports whether two cards are those of the same weights.
func namesOneModel(a, b dialect.ModelCard) bool {
	leadsTo := func(from, to dialect.ModelCard) bool {
		return from.Root == to.ID || slices.Contains(from.Aliases(), to.ID)
	}
	return a.Root != "" && a.Root == b.Root || leadsTo(a, b) || leadsTo(b, a)
}

// renames reports whether the operator has given the engine's model, which has that card, a name that the engine does not list. That is
// so unless another engine lists this name for other weights. A backend that has both names in its models is believed even then.
func (b *Backend) renames(name string, own dialect.ModelCard) bool {
	configured := b.Config().Models
	if !slices.Contains(configured, name) {
		return false
	}
	members, _ := b.pool.Model(name)
	isTaken := false
	for _, facts := range members {
		if other := b.pool.Of(facts); other != nil {
			card := findCard(other.cards(), name)
			if card.ID != "" && namesOneModel(card, own) {
				return true
			}
			isTaken = isTaken || card.ID != ""
		}
	}
	return !isTaken || slices.Contains(configured, own.ID)
}

// ReportOtherModel has a model's requests avoid a backend that has answered one of them from another model. Its list is read again soon,
// since it may have changed its model.
func (b *Backend) ReportOtherModel(asked string) { b.avoidForModel(asked, avoidOtherModel) }

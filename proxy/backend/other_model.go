package backend

import (
	"regexp"
	"slices"
	"strings"

	"kvca/internal/refresh"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

// IsOtherModel reports whether a response of this backend is from another of the fleet's models
// than the requested one. answered is the name in the response. TabbyAPI, llama.cpp and SGLang
// serve any request from the model that they have loaded.
//
// Two names often stand for one model, so a name counts only if the fleet serves it and the engine
// itself lists it. A file's path, a version, or the name behind a proxy's alias is harmless. So are
// two names that the operator has both listed in Config.Models. The first response with such a name
// may wait up to 2 s for the engine's list.
func (b *Backend) IsOtherModel(asked, answered string) bool {
	p := b.pool
	if b.Dialect().ChoosesByName || b.IsProvider() {
		return false
	}
	answered = p.ListedName(answered)
	if _, known := p.Model(answered); !known || isVariant(asked, answered) || isVariant(answered, asked) {
		return false
	}
	if p.Adapter(asked) != "" || p.Adapter(answered) != "" || p.MainName(asked) == p.MainName(answered) {
		return false
	}
	configured := b.Config().Models
	if slices.Contains(configured, asked) && slices.Contains(configured, answered) || !b.listsModel(answered) {
		return false
	}
	cards := b.Reported().Models.Cards()
	if own := reported.FindCard(cards, asked); own.ID != "" {
		return !namesOneModel(own, reported.FindCard(cards, answered))
	}
	return !slices.Contains(configured, asked) || p.isNameOfOtherWeights(asked, reported.FindCard(cards, answered))
}

// listsModel reports whether the engine lists a name of the fleet. Its list is read once more for a
// name that is new in its responses, since it may just have changed its model.
func (b *Backend) listsModel(name string) bool {
	isListed := func() bool { return reported.FindCard(b.Reported().Models.Cards(), name).ID != "" }
	if !b.Reported().Models.WasUnlisted(name) && !isListed() {
		b.listGate.Run(refresh.Round{Read: func() bool {
			ReadModels([]*Backend{b})
			b.engine.Update(func(e *reported.Engine) { e.Models.RecordResponseName(name) })
			return false
		}})
	}
	return isListed()
}

// variantSuffix matches what may follow a model's name: nothing, a tag such as Ollama's :latest, or
// the date of a snapshot.
var variantSuffix = regexp.MustCompile(`^(:.*|[-@]20\d\d-?\d\d-?\d\d)?$`)

// isVariant reports whether a name is the base name with a variantSuffix.
func isVariant(name, base string) bool {
	suffix, found := strings.CutPrefix(strings.ToLower(name), strings.ToLower(base))
	return found && variantSuffix.MatchString(suffix)
}

// namesOneModel reports whether two cards describe the same weights.
func namesOneModel(a, b dialect.ModelCard) bool {
	leadsTo := func(from, to dialect.ModelCard) bool {
		return from.Root == to.ID || slices.Contains(from.Aliases(), to.ID)
	}
	return a.Root != "" && a.Root == b.Root || leadsTo(a, b) || leadsTo(b, a)
}

// isNameOfOtherWeights reports whether other engines list a name, and all of them for other weights
// than the weights of the card own. The operator has then not renamed that model to this name.
func (p *Pool) isNameOfOtherWeights(name string, own dialect.ModelCard) bool {
	members, _ := p.Model(name)
	isTaken := false
	for _, facts := range members {
		if other := p.Of(facts); other != nil {
			card := reported.FindCard(other.Reported().Models.Cards(), name)
			if card.ID != "" && namesOneModel(card, own) {
				return false
			}
			isTaken = isTaken || card.ID != ""
		}
	}
	return isTaken
}

// ReportOtherModel makes a model's requests avoid a backend that has served one of them from
// another model. Its list is read again soon, since it may have changed its model.
func (b *Backend) ReportOtherModel(asked string) { b.avoidForModel(asked, avoidOtherModel) }

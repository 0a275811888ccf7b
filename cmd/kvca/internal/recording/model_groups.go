package recording

import "slices"

// Bounds of a modelGroups.
const maxGroupPairs, maxGroupNameBytes = 256, 256

// modelGroups are the first pairs of a name that LiteLLM offers and the engines' model behind it.
type modelGroups []modelGroup

type modelGroup struct{ group, model string }

func (all *modelGroups) add(group, model string) {
	pair := modelGroup{group, model}
	if len(*all) < maxGroupPairs && len(group)+len(model) <= maxGroupNameBytes && !slices.Contains(*all, pair) {
		*all = append(*all, pair)
	}
}

// warnOfOthers warns if the engines of the recording's group also serve another one, whose requests are not played.
func (all modelGroups) warnOfOthers(r *Recording) {
	for _, own := range all {
		i := slices.IndexFunc(all, func(other modelGroup) bool { return other.model == own.model && other.group != own.group })
		if own.group == r.Model && i >= 0 {
			r.warn(true, "the model_group %q has the same model as %q: if they share engines, play both with --model %q", all[i].group, own.group, own.model)
			r.caveat(true, CaveatPartOfModel)
			return
		}
	}
}

package backend

import (
	"slices"

	"kvca/router"
)

// CanRoute reports whether the available backends can generate an answer for some model. While no model is known, it
// judges all backends together.
func (p *Pool) CanRoute() bool {
	models := p.Models()
	if len(models) == 0 {
		return canAnswer(p.All())
	}
	return slices.ContainsFunc(models, func(model string) bool {
		list, _ := p.Model(model)
		return canAnswer(list)
	})
}

// UnpairedModels returns the models that have available backends, all of which need a partner and have none. They are sorted.
func (p *Pool) UnpairedModels() []string {
	if !p.MayHaveRoles() {
		return nil
	}
	return slices.DeleteFunc(p.Models(), func(model string) bool {
		list, _ := p.Model(model)
		return canAnswer(list) || !slices.ContainsFunc(list, isAvailable)
	})
}

func isAvailable(b *router.Backend) bool { return b.Standing() == router.Available }

// canAnswer reports whether an available backend works alone, or two of them make a pair.
func canAnswer(list []*router.Backend) bool {
	type half struct {
		group    string
		prefills bool
	}
	seen := make(map[half]bool)
	for _, b := range list {
		if !isAvailable(b) {
			continue
		}
		role, transfer := b.Role()
		prefills := role == router.RolePrefill
		if !transfer.Required || seen[half{transfer.Group, !prefills}] {
			return true
		}
		seen[half{transfer.Group, prefills}] = true
	}
	return false
}

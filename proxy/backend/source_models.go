package backend

import "slices"

// SetSourceModels replaces the models that discovery sources keep known without a backend. A value
// is true if the model's source is scaled to zero. The caller must not change the map afterwards.
func (p *Pool) SetSourceModels(models map[string]bool) {
	defer p.reportChoices()
	d := &p.directory
	d.mu.Lock()
	defer d.mu.Unlock()
	before := p.sourceModels()
	for name := range models {
		if _, had := before[name]; !had {
			d.setRole(nil, name, modelRole{}, modelRole{known: true})
		}
	}
	for name := range before {
		if _, stays := models[name]; !stays {
			d.setRole(nil, name, modelRole{known: true}, modelRole{})
		}
	}
	d.sourceModels.Store(&models)
}

func (p *Pool) sourceModels() map[string]bool {
	if models := p.directory.sourceModels.Load(); models != nil {
		return *models
	}
	return nil
}

// HasSource reports whether a discovery source may bring further backends for the model.
func (p *Pool) HasSource(model string) bool {
	_, has := p.sourceModels()[model]
	return has
}

// ScaledToZero lists the models that no backend serves and whose source is empty, sorted.
func (p *Pool) ScaledToZero() []string {
	var names []string
	for name, empty := range p.sourceModels() {
		backends, _ := p.Model(name)
		if empty && len(backends) == 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// ScaledToZeroCards has a card with only the name for each model of ScaledToZero, so that clients
// which choose from /v1/models can ask for it.
func (p *Pool) ScaledToZeroCards() []ModelCard {
	var cards []ModelCard
	for _, name := range p.ScaledToZero() {
		cards = append(cards, ModelCard{ID: name, Object: "model", OwnedBy: ownerUnknown})
	}
	return cards
}

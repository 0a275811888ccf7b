package backend

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
)

const (
	// ollamaTag, ollamaNamespace and ollamaRegistry are what Ollama adds to a name that lacks them.
	ollamaTag       = ":latest"
	ollamaNamespace = "library"
	ollamaRegistry  = "registry.ollama.ai/"
	// maxAliases bounds the further names of one card.
	maxAliases = 64
)

// spellings has the names that engines accept beside those that they list. It never changes.
type spellings struct {
	aliases map[string]string // llama.cpp's
	ollama  map[string]string // by ollamaKey
}

// ListedName returns the name under which engines list the model that they would serve for name. An
// unknown name is returned as it is.
func (p *Pool) ListedName(name string) string {
	if _, known := p.Model(name); known || len(name) > maxModelBytes {
		return name
	}
	if _, known := p.Model(name + ollamaTag); known {
		return name + ollamaTag
	}
	s := p.currentSpellings()
	return cmp.Or(s.aliases[name], s.ollama[ollamaKey(name)], name)
}

// currentSpellings builds the table at its first use after a change of models.
func (p *Pool) currentSpellings() *spellings {
	if s := p.spellings.Load(); s != nil {
		return s
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.spellings.Load(); s != nil {
		return s
	}
	s := &spellings{aliases: make(map[string]string), ollama: make(map[string]string)}
	for _, b := range slices.Backward(p.Backends()) { // the first backend wins
		for _, card := range b.servedCards() {
			s.add(card)
		}
	}
	p.spellings.Store(s)
	return s
}

func (s *spellings) add(c ModelCard) {
	if c.isOllama() {
		s.ollama[ollamaKey(c.ID)] = c.ID
	}
	var aliases []string
	_ = json.Unmarshal(c.Extra["aliases"], &aliases) // most cards have none
	for _, alias := range aliases[:min(len(aliases), maxAliases)] {
		s.aliases[alias] = c.ID
	}
}

// ollamaKey is the same for all names that Ollama takes for one model.
func ollamaKey(name string) string {
	name = strings.TrimPrefix(strings.ToLower(name), ollamaRegistry)
	return strings.TrimSuffix(strings.TrimPrefix(name, ollamaNamespace+"/"), ollamaTag)
}

// isOllama reports whether the card is in Ollama's form: a name with a tag, owned by its namespace.
func (c ModelCard) isOllama() bool {
	return strings.Contains(c.ID, ":") && (c.OwnedBy == ollamaNamespace || strings.Contains("/"+c.ID, "/"+c.OwnedBy+"/"))
}

// IsOllama reports whether the engine lists its models as Ollama does.
func (b *Backend) IsOllama() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.engine.cards) > 0 && b.engine.cards[0].isOllama()
}

// BaseModels is Models without adapters, unless only adapters are served.
func (p *Pool) BaseModels() []string {
	bases := slices.DeleteFunc(p.Models(), func(name string) bool { return p.Adapter(name) != "" })
	if len(bases) == 0 {
		return p.Models()
	}
	return bases
}

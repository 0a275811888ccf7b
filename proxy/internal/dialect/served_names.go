package dialect

import "slices"

// ServedNames finds the names under which engines list one model twice, as vLLM does with several values of
// --served-model-name. The zero value is empty. Several goroutines may read it once it changes no more.
type ServedNames struct{ byName map[string]*servedName }

// servedName is what all engines that list a name agree on.
type servedName struct {
	engines int
	root    string   // "" if they differ
	beside  []string // the names that each lists with the same root, this one included, in the first engine's order
}

// AddEngine enters the cards of one engine, in its own order.
func (s *ServedNames) AddEngine(cards []ModelCard) {
	if s.byName == nil {
		s.byName = make(map[string]*servedName)
	}
	byRoot := make(map[string][]string)
	for _, c := range cards {
		if root := c.baseRoot(); root != "" && len(byRoot[root]) < maxAliases {
			byRoot[root] = append(byRoot[root], c.ID)
		}
	}
	for _, c := range cards {
		n, beside := s.byName[c.ID], byRoot[c.baseRoot()]
		if n == nil {
			n = &servedName{root: c.baseRoot(), beside: slices.Clone(beside)}
			s.byName[c.ID] = n
		}
		n.engines++
		n.beside = slices.DeleteFunc(n.beside, func(name string) bool { return !slices.Contains(beside, name) })
		if n.root != c.baseRoot() {
			n.root = ""
		}
	}
}

// baseRoot is the path of a base model's weights; "" for an adapter, or if the card does not say.
func (c ModelCard) baseRoot() string {
	if c.Parent != "" && c.Parent != c.ID {
		return ""
	}
	return c.Root
}

// MainName returns the same name for all names of one model: the first of those that the most engines list. A name such as
// "default", which further engines give to other weights, joins no models. An unknown name is returned as it is.
func (s *ServedNames) MainName(name string) string {
	own := s.byName[name]
	if own == nil {
		return name
	}
	main, most := name, 0
	for _, other := range own.beside {
		if n := s.byName[other]; n.engines > most && (n.engines == own.engines || n.root != "") {
			main, most = other, n.engines
		}
	}
	if most > own.engines {
		return s.MainName(main)
	}
	return main
}

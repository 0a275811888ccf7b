package dialect

// maxAliases bounds the further names of one card.
const maxAliases = 64

// Spellings has the names that engines accept beside those that they list. The zero value is empty.
// Several goroutines may call ListedName once Add is called no more.
type Spellings struct {
	listed map[spelling]string
}

// spelling is an alias, or the nameKey of a dialect.
type spelling struct {
	dialect *Dialect // nil for an alias
	name    string
}

// Add enters a card of an engine with this dialect. A later card wins.
func (s *Spellings) Add(d *Dialect, c ModelCard) {
	if s.listed == nil {
		s.listed = make(map[spelling]string)
	}
	if d.nameKey != nil {
		s.listed[spelling{d, d.nameKey(c.ID)}] = c.ID
	}
	for _, alias := range c.Aliases() {
		s.listed[spelling{name: alias}] = c.ID
	}
}

// ListedName returns the name under which an engine lists the model that it would serve for name. An
// unknown name is returned as it is.
func (s *Spellings) ListedName(name string) string {
	if listed, ok := s.listed[spelling{name: name}]; ok {
		return listed
	}
	for _, d := range all {
		if d.nameKey == nil {
			continue
		}
		if listed, ok := s.listed[spelling{d, d.nameKey(name)}]; ok {
			return listed
		}
	}
	return name
}

package dialect

import "slices"

// maxAliases bounds the further names of one card.
const maxAliases = 64

// Spellings has the names that engines accept beside those that they list. The zero value is empty.
// Several goroutines may read it once it changes no more.
type Spellings struct {
	ServedNames
	listed       map[spelling]string
	defaultModel string
}

// spelling is an alias, or the nameKey of a dialect.
type spelling struct {
	dialect *Dialect // nil for an alias
	name    string
}

// Add enters a card of an engine with this dialect. A later card wins.
func (s *Spellings) Add(d *Dialect, c ModelCard) {
	if d.nameKey != nil {
		s.set(spelling{d, d.nameKey(c.ID)}, c.ID)
	}
	for _, alias := range c.Aliases() {
		s.set(spelling{name: alias}, c.ID)
	}
}

// SetDefault enters the one base model of a fleet whose engines have these dialects. It becomes the default if any of them
// AssumesModel, since the gateway writes the name into the request.
func (s *Spellings) SetDefault(dialects []*Dialect, model string) {
	if slices.ContainsFunc(dialects, func(d *Dialect) bool { return d.AssumesModel }) {
		s.defaultModel = model
	}
	if len(dialects) == 1 && dialects[0].DefaultModel != "" {
		s.set(spelling{name: dialects[0].DefaultModel}, model)
	}
}

// Default returns the model for requests that name none, or "".
func (s *Spellings) Default() string { return s.defaultModel }

func (s *Spellings) set(key spelling, model string) {
	if s.listed == nil {
		s.listed = make(map[spelling]string)
	}
	s.listed[key] = model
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

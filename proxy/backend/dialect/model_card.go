package dialect

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
)

// maxCardBytes bounds what is kept of a card beyond the fields that all engines share.
const maxCardBytes = 8 << 10

// ModelCard is what engines say about a model at /v1/models.
type ModelCard struct {
	ID          string `json:"id"`
	Object      string `json:"object"`
	Created     int64  `json:"created"`
	OwnedBy     string `json:"owned_by"`
	Root        string `json:"root,omitempty"`
	Parent      string `json:"parent,omitempty"` // the base of a LoRA adapter
	MaxModelLen int64  `json:"max_model_len,omitempty"`
	// Extra has an engine's own fields, such as llama.cpp's meta and its context_length: agents
	// size their context by them.
	Extra map[string]json.RawMessage `json:"-"`

	isUnlisted bool // see IsUnlisted
	maySleep   bool // llama.cpp's router unloads it when idle; a scrape counts as work
}

// IsUnlisted reports whether the card stands for a name that its engine serves, and leaves out of
// its list.
func (c ModelCard) IsUnlisted() bool { return c.isUnlisted }

// commonMembers are not kept in ModelCard.Extra. All have a struct field except permission, vLLM's
// unused list of rights, whose id changes with each response.
var commonMembers = []string{"id", "object", "created", "owned_by", "root", "parent", "max_model_len", "permission"}

// plainCard is a card without methods, as encoding/json reads and writes it.
type plainCard ModelCard

// UnmarshalJSON implements json.Unmarshaler.
func (c *ModelCard) UnmarshalJSON(text []byte) error {
	var plain plainCard
	if err := json.Unmarshal(text, &plain); err != nil {
		return err
	}
	if len(text) <= maxCardBytes {
		if err := json.Unmarshal(text, &plain.Extra); err != nil {
			return err
		}
		maps.DeleteFunc(plain.Extra, func(name string, _ json.RawMessage) bool { return slices.Contains(commonMembers, name) })
	}
	if len(plain.Extra) == 0 {
		plain.Extra = nil
	}
	*c = ModelCard(plain)
	return nil
}

// MarshalJSON implements json.Marshaler.
func (c ModelCard) MarshalJSON() ([]byte, error) {
	text, err := json.Marshal(plainCard(c))
	if err != nil || len(c.Extra) == 0 {
		return text, err
	}
	further, err := json.Marshal(c.Extra)
	if err != nil {
		return nil, err
	}
	return bytes.Join([][]byte{text[:len(text)-1], further[1:]}, []byte(",")), nil
}

// ReadCard reads one card. If a card has malformed fields, its name is kept, since requests need
// only the name. The other cards stay valid. The ID is "" if there is no name either.
func ReadCard(raw json.RawMessage) ModelCard {
	var c ModelCard
	if json.Unmarshal(raw, &c) != nil {
		var name struct{ ID string }
		if json.Unmarshal(raw, &name) != nil {
			return ModelCard{}
		}
		return ModelCard{ID: name.ID, Object: "model"}
	}
	for _, d := range all {
		if d.fixCard != nil {
			d.fixCard(&c)
		}
	}
	return c
}

// ContextLength returns how many tokens of prompt and response the model accepts, or 0 if the card
// does not say.
func (c ModelCard) ContextLength() int64 {
	length := max(c.MaxModelLen, 0)
	for _, d := range all {
		if length == 0 && d.contextLength != nil {
			length = d.contextLength(c)
		}
	}
	return length
}

// Aliases returns up to 64 further names that the card lists.
func (c ModelCard) Aliases() (aliases []string) {
	for _, d := range all {
		if d.aliases != nil {
			aliases = append(aliases, d.aliases(c)...)
		}
	}
	return aliases[:min(len(aliases), maxAliases)]
}

// ServedNames finds the names under which engines list one model twice, as vLLM does with several
// values of --served-model-name. The zero value is empty. Several goroutines may read it once it no
// longer changes.
type ServedNames struct{ byName map[string]*servedName }

// servedName is what all engines that list a name agree on.
type servedName struct {
	engines int
	root    string // "" if they differ
	// beside has the names that each engine lists with the same root, including this one, in the
	// first engine's order.
	beside []string
}

// AddEngine adds the cards of one engine, in its own order.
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

// MainName returns the same name for all names of one model: the first of those that the most
// engines list. A name such as "default", which further engines give to other weights, joins no
// models. An unknown name is returned as it is.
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

// maxAliases bounds the further names of one card.
const maxAliases = 64

// Spellings has the names that engines accept in addition to those that they list. The zero value
// is empty. Several goroutines may read it once it no longer changes.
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

// Add adds a card of an engine with this dialect. A later card wins.
func (s *Spellings) Add(d *Dialect, c ModelCard) {
	if d.nameKey != nil {
		s.set(spelling{d, d.nameKey(c.ID)}, c.ID)
	}
	for _, alias := range c.Aliases() {
		s.set(spelling{name: alias}, c.ID)
	}
}

// SetDefault records the one base model of a fleet whose engines have these dialects. It becomes
// the default if any of them AssumesModel, since the gateway writes the name into the request.
func (s *Spellings) SetDefault(dialects []*Dialect, model string) {
	if slices.ContainsFunc(dialects, func(d *Dialect) bool { return d.AssumesModel }) {
		s.defaultModel = model
	}
	if len(dialects) == 1 && dialects[0].DefaultModel != "" {
		s.set(spelling{name: dialects[0].DefaultModel}, model)
	}
}

// Default returns the model for requests that specify none, or "".
func (s *Spellings) Default() string { return s.defaultModel }

func (s *Spellings) set(key spelling, model string) {
	if s.listed == nil {
		s.listed = make(map[spelling]string)
	}
	s.listed[key] = model
}

// ListedName returns the name under which an engine lists the model that it would serve for name.
// An unknown name is returned as it is.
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

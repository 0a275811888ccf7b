package backend

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
)

// maxCardBytes bounds what is kept of a card beyond the members that all engines share.
const maxCardBytes = 8 << 10

// ModelCard is what engines say of a model at /v1/models.
type ModelCard struct {
	ID          string `json:"id"`
	Object      string `json:"object"`
	Created     int64  `json:"created"`
	OwnedBy     string `json:"owned_by"`
	Root        string `json:"root,omitempty"`
	Parent      string `json:"parent,omitempty"` // the base of a LoRA adapter
	MaxModelLen int64  `json:"max_model_len,omitempty"`
	// Extra has an engine's own members, such as llama.cpp's meta and its context_length:
	// agents size their context by them.
	Extra map[string]json.RawMessage `json:"-"`
}

// commonMembers are not kept in ModelCard.Extra. All have a field but permission, vLLM's unused
// list of rights, whose id changes with each answer.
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

package ollama

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"kvca/proxy/backend/dialect"
)

const (
	// digestShown is how many characters of a digest Ollama's program prints. It panics on fewer.
	digestShown = 12
	// maxEntryBytes bounds an entry whose unknown fields are kept.
	maxEntryBytes = 8 << 10
)

// Model is an entry of /api/tags or /api/ps. It lacks the fields that can hold an address or a
// path. The gateway reads the fields that it merges or fills in, and passes all others on, such as
// capabilities: clients use those to enable tools and images.
type Model struct {
	Name       string    `json:"name"`
	Model      string    `json:"model"`
	ModifiedAt time.Time `json:"modified_at"`
	Size       int64     `json:"size"` // bytes
	Digest     string    `json:"digest"`
	Details    Details   `json:"details"`
	// These describe a loaded model:
	ExpiresAt     time.Time `json:"expires_at,omitzero"`
	ContextLength int64     `json:"context_length,omitempty"`

	sent members
}

// Details describe a model's weights.
type Details struct {
	ParentModel       string   `json:"parent_model"`
	Format            string   `json:"format"`
	Family            string   `json:"family"`
	Families          []string `json:"families"`
	ParameterSize     string   `json:"parameter_size"`
	QuantizationLevel string   `json:"quantization_level"`
	ContextLength     int64    `json:"context_length,omitempty"`

	sent members
}

// members are the fields of an object as a server has sent it. They never change.
type members map[string]json.RawMessage

// readObject decodes an object into the fields of a struct without methods, and returns all its
// fields.
func readObject(text []byte, fields any) (all members, err error) {
	if err := json.Unmarshal(text, fields); err != nil || len(text) > maxEntryBytes {
		return nil, err
	}
	err = json.Unmarshal(text, &all)
	return all, err
}

// write encodes the fields of a struct without methods, and the received fields that the struct
// lacks.
func (m members) write(fields any) ([]byte, error) {
	text, err := json.Marshal(fields)
	if err != nil || len(m) == 0 {
		return text, err
	}
	var own members
	if err := json.Unmarshal(text, &own); err != nil {
		return nil, err
	}
	return json.Marshal(own.with(m))
}

// with returns the fields, and the fields of other that they lack.
func (m members) with(other members) members {
	all := make(members, len(m))
	maps.Copy(all, other)
	maps.Copy(all, m)
	return all
}

type (
	plainModel   Model
	plainDetails Details
)

// UnmarshalJSON implements json.Unmarshaler.
func (m *Model) UnmarshalJSON(text []byte) error {
	sent, err := readObject(text, (*plainModel)(m))
	delete(sent, "remote_host")
	m.sent = sent
	return err
}

// MarshalJSON implements json.Marshaler.
func (m Model) MarshalJSON() ([]byte, error) { return m.sent.write(plainModel(m)) }

// UnmarshalJSON implements json.Unmarshaler.
func (d *Details) UnmarshalJSON(text []byte) (err error) {
	d.sent, err = readObject(text, (*plainDetails)(d))
	return err
}

// MarshalJSON implements json.Marshaler.
func (d Details) MarshalJSON() ([]byte, error) { return d.sent.write(plainDetails(d)) }

// merge joins two servers' entries for one model. The one that expires last counts, and the other
// adds the fields that an older version lacks. The shorter context wins, which a request may rely
// on wherever it lands.
func merge(a, b Model) Model {
	if b.ExpiresAt.After(a.ExpiresAt) {
		a, b = b, a
	}
	a.sent = a.sent.with(b.sent)
	a.Details.sent = a.Details.sent.with(b.Details.sent)
	a.ContextLength = shorter(a.ContextLength, b.ContextLength)
	a.Details.ContextLength = shorter(a.Details.ContextLength, b.Details.ContextLength)
	return a
}

// shorter ignores a length of 0, which is unknown.
func shorter(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// For returns the entry under the name of a card, and fills in what clients need. The receiver is
// zero for a model of another engine, whose digest is then the digest of its name.
func (m Model) For(card dialect.ModelCard) Model {
	m.Name, m.Model = card.ID, card.ID
	m.Details.ParentModel = card.Root
	m.Details.ContextLength = shorter(m.Details.ContextLength, card.ContextLength())
	if m.ModifiedAt.IsZero() {
		m.ModifiedAt = time.Unix(card.Created, 0).UTC()
	}
	if len(m.Digest) < digestShown {
		m.Digest = fmt.Sprintf("%x", sha256.Sum256([]byte(card.ID)))
	}
	if m.Details.Families == nil {
		m.Details.Families = []string{}
	}
	return m
}

package discovery

import (
	"errors"
	"fmt"

	"kvca/proxy/backend"
	"kvca/proxy/document"
)

// element is one backend of a list as its file has it.
type element struct {
	config   backend.Config // if invalid, only the ID and URL that could be read
	key      string         // its API key file, or ""
	adminKey string         // its admin key file, or ""
	err      error          // nil if valid
}

// readList parses a YAML or JSON list of backends. The error concerns the whole text; each element
// carries its own. An empty text is an error, because a failed export or a full disk leaves one. An
// empty list is [].
func readList(place string, text []byte) ([]element, error) {
	top, faults := document.Read(text)
	if len(faults) > 0 {
		return nil, fmt.Errorf("%s: %w", place, faults[0])
	}
	switch {
	case top.Kind == document.Nothing:
		return nil, fmt.Errorf("%s: holds nothing: want a list of backends, or [] for none", place)
	case top.Kind != document.Sequence && top.Of("url").Kind != document.Scalar:
		return nil, fmt.Errorf("%s: holds %s: want a list of backends, such as - url: http://10.0.0.1:8000", place, top.Is())
	}
	values, _ := top.Elements()
	list := make([]element, len(values))
	lines := make(map[string]int, len(values))
	keys := append(BackendKeys(), drainingKey)
	for i, v := range values {
		c, keyFile, wrong := readBackend(v, keys)
		if len(wrong) == 0 && lines[c.ID] > 0 {
			wrong = []EntryFault{{v.Line, "id", fmt.Sprintf("%q is already on line %d: want a unique id", c.ID, lines[c.ID])}}
		}
		e := element{config: c, key: keyFile, adminKey: v.Of(AdminKeyFileKey).Text}
		if len(wrong) == 0 {
			lines[c.ID] = v.Line
		} else {
			e.config = backend.Config{ID: identity(v, "id"), URL: identity(v, "url")}
		}
		for _, fault := range wrong {
			e.err = errors.Join(e.err, fmt.Errorf("%s: %w", place, fault))
		}
		list[i] = e
	}
	return list, nil
}

// identity returns the id or url of an invalid element, or "".
func identity(v document.Value, key string) string {
	if v.Kind == document.Scalar {
		v = splitShort(v)
	}
	return v.Of(key).Text
}

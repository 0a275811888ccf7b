package config

import (
	"fmt"

	"kvca/proxy/discovery"
	"kvca/proxy/document"
)

// MaxKeyBytes bounds files that hold a key.
const MaxKeyBytes = 64 << 10

// addBackend reads one backend: [ID=]URL, or a mapping of a file. Faults carry the lines of
// the keys that they are about.
func addBackend(s *Settings, v document.Value) (wrong []fault) {
	c, keyFile, faults := discovery.ReadBackend(v)
	s.warnOfReaders("key of a backend", keyFile)
	for _, f := range faults {
		switch {
		case f.Key == "": // of the value as a whole
			wrong = append(wrong, fault{origin{line: f.Line}, "backend", f.Text})
		case f.Line == 0: // of a flag or a variable
			wrong = append(wrong, fault{key: "backend", text: f.Key + ": " + f.Text})
		default:
			wrong = append(wrong, fault{origin{line: f.Line}, "backend: " + f.Key, f.Text})
		}
	}
	if len(faults) > 0 {
		return wrong
	}
	for _, other := range s.Backends {
		if other.ID == c.ID {
			return []fault{{origin{line: v.Line}, "backend", fmt.Sprintf("%q has the id %s, as %q does: want an id of its own", c.URL, c.ID, other.URL)}}
		}
	}
	s.Backends = append(s.Backends, c)
	return nil
}

// warnOfTwins tells of one server under two IDs: it would be given twice its share.
func (s *Settings) warnOfTwins() {
	first := make(map[string]string, len(s.Backends))
	for _, b := range s.Backends {
		at := b.Address()
		if id := first[at]; id != "" {
			s.warn("backends %s and %s are one server, %s: it gets twice its share of the requests; keep one", id, b.ID, at)
			continue
		}
		first[at] = b.ID
	}
}

package tenant

import (
	"errors"
	"fmt"
	"time"

	"kvca/proxy/document"
)

// keys reads the list of a tenant's keys. A hash in a faulty line is listed too: its
// tenant keeps the key where it had it before.
func (r *parsedFile) keys(e *tenantEntry, n document.Value, p position) {
	sound := make(map[digest]*key)
	r.list(n, p, "hashes", func(n document.Value, p position) {
		before := r.faultCount()
		if k := r.key(n, p); r.faultCount() == before {
			sound[k.digest] = k
		}
	})
	listed := make(map[digest]bool)
	eachHash(n, "", func(d digest, line int) {
		if !listed[d] {
			listed[d] = true
			e.keys = append(e.keys, listedKey{digest: d, line: line, key: sound[d]})
		}
	})
}

// eachHash finds the hashes in a value of any shape, except in notes.
func eachHash(n document.Value, prefix string, found func(d digest, line int)) {
	for _, e := range n.List {
		eachHash(e, "", found)
	}
	for _, f := range n.Fields {
		switch f.Key {
		case "note":
		case "sha256":
			eachHash(f.Value, hashPrefix, found)
		default:
			eachHash(f.Value, "", found)
		}
	}
	if n.Kind == document.Scalar {
		if d, err := parseHash(prefix + n.Text); err == nil {
			found(d, n.Line)
		}
	}
}

// key reads a hash, or a mapping with a hash, an expiry and a note. Inside braces YAML parses an
// unquoted sha256:... as a mapping, so that form is accepted too.
func (r *parsedFile) key(n document.Value, p position) *key {
	k := new(key)
	hashes := 0
	take := func(prefix string) decodeFunc {
		return func(n document.Value, p position) {
			if hashes++; hashes > 1 {
				r.fault(p, "a second hash: want an element of the list for each")
				return
			}
			r.hash(k, prefix, n, p)
		}
	}
	switch n.Kind {
	case document.Mapping:
		r.secret = true // an unknown key may be a misplaced secret
		r.mapping(n, p, map[string]decodeFunc{
			"hash":    take(""),
			"sha256":  take(hashPrefix),
			"expires": r.scalar(wantExpiry, k.setExpiry),
			"note":    optional(r.scalar(wantNote, k.setNote)),
		})
		r.secret = false
		if hashes == 0 {
			r.fault(p, "has no hash: want hash: sha256:... beside the rest")
		}
	default:
		r.hash(k, "", n, p)
	}
	return k
}

func (r *parsedFile) hash(k *key, prefix string, n document.Value, p position) {
	r.scalar("a hash such as sha256:..., or a mapping with hash, expires and note", func(text string) (err error) {
		if k.digest, err = parseHash(prefix + text); err != nil {
			return err
		}
		if line := r.digestLine[k.digest]; line > 0 {
			return fmt.Errorf("is already the key on line %d: a key belongs to one tenant", line)
		}
		r.digestLine[k.digest] = max(p.line, 1)
		return nil
	})(n, p)
}

const wantExpiry = "a day such as 2027-01-31, through which the key is valid, or a time such as 2027-01-31T18:00:00Z"

// setExpiry reads a time, or a date, which means the end of that day in UTC.
func (k *key) setExpiry(text string) error {
	if day, err := time.Parse(time.DateOnly, text); err == nil {
		k.expires = day.AddDate(0, 0, 1)
	} else if k.expires, err = time.Parse(time.RFC3339, text); err != nil || k.expires.IsZero() {
		return errors.New("is not an ISO 8601 date: want " + wantExpiry)
	}
	return nil
}

var wantNote = fmt.Sprintf("a text of at most %d bytes", MaxNoteBytes)

func (k *key) setNote(text string) error {
	if k.note = text; len(text) > MaxNoteBytes {
		return fmt.Errorf("has %d bytes: want %s", len(text), wantNote)
	}
	return nil
}

package tenant

import (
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
		r.secretMapping(n, p, map[string]decodeFunc{
			"hash":    take(""),
			"sha256":  take(hashPrefix),
			"expires": func(n document.Value, p position) { r.expires(k, n, p) },
			"note":    func(n document.Value, p position) { r.note(k, n, p) },
		})
		if hashes == 0 {
			r.fault(p, "has no hash: want hash: sha256:... beside the rest")
		}
	default:
		r.hash(k, "", n, p)
	}
	return k
}

// secretMapping is mapping, but never quotes an unknown key, which may be a misplaced secret.
func (r *parsedFile) secretMapping(n document.Value, p position, takers map[string]decodeFunc) {
	r.secret = true
	r.mapping(n, p, takers)
	r.secret = false
}

func (r *parsedFile) hash(k *key, prefix string, n document.Value, p position) {
	text, ok := r.text(n, p, "a hash such as sha256:..., or a mapping with hash, expires and note")
	if !ok {
		return
	}
	d, err := parseHash(prefix + text)
	if err != nil {
		r.fault(p, "%v", err)
		return
	}
	k.digest = d
	if line := r.digestLine[d]; line > 0 {
		r.fault(p, "is the key on line %d already: a key stands for one tenant", line)
		return
	}
	r.digestLine[d] = max(p.line, 1)
}

// expires reads a time, or a date, which means the end of that day in UTC.
func (r *parsedFile) expires(k *key, n document.Value, p position) {
	const want = "a day such as 2027-01-31, to whose end the key counts, or a time such as 2027-01-31T18:00:00Z"
	text, ok := r.text(n, p, want)
	if !ok {
		return
	}
	if day, err := time.Parse(time.DateOnly, text); err == nil {
		k.expires = day.AddDate(0, 0, 1)
		return
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.IsZero() {
		r.fault(p, "is not an ISO 8601 date: want %s", want)
		return
	}
	k.expires = at
}

func (r *parsedFile) note(k *key, n document.Value, p position) {
	want := fmt.Sprintf("a text of at most %d bytes", MaxNoteBytes)
	text, ok := r.text(n, p, want)
	if ok && len(text) > MaxNoteBytes {
		r.fault(p, "has %d bytes: want %s", len(text), want)
	}
	k.note = text
}

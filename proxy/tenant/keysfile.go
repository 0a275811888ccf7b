package tenant

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/state"
)

// parsedFile is a parsed keys file with all its errors. merge turns it into a snapshot.
//
// Its readers return no errors. Each records its errors with r.fault and continues, so that the
// good entries can still be used, and a rise of r.faultCount() shows that a part was faulty.
type parsedFile struct {
	decoder
	refused    bool           // the file can't be used at all
	isImported bool           // it comes from a peer, and so must refer to no file
	noTenants  bool           // it says `tenants: []`
	entries    []*tenantEntry // in the order of the file
	anonymous  *tenantEntry   // nil for none
	files      []string       // the keys file and the salts' files
	salted     bool           // the keys file itself has a salt
	text       []byte
	nameLines  map[string]int // the line of each tenant's name
	digestLine map[digest]int // the line of each key
}

// tenantEntry is one tenant as the file has it.
type tenantEntry struct {
	// tenant has the Name "" if the name is invalid. Its other fields can be used only in an entry
	// without errors.
	tenant  *Tenant
	line    int
	faulty  bool // it has an error; errors in single keys don't count
	keys    []listedKey
	reserve position // the position of its reserved_percent
}

// listedKey is a key listed under a tenant. Duplicates are listed once.
type listedKey struct {
	digest  digest
	line    int
	key     *key      // nil if something else about it is faulty, such as its expiry
	expires time.Time // set even for a faulty key; zero for none
}

// readText reads the text of the keys file at path, and the salts' files that it names.
func readText(path string, text []byte) *parsedFile {
	r := &parsedFile{
		decoder: decoder{path: path}, files: []string{path}, text: text,
		nameLines: make(map[string]int), digestLine: make(map[digest]int),
	}
	top, faults := document.Read(text)
	for _, wrong := range faults {
		r.fault(position{line: wrong.Line}, "%s", wrong.Text)
	}
	if top.Kind == document.Unreadable {
		r.refused = true
	} else {
		r.topLevel(top)
	}
	return r
}

// topLevel reads the top-level mapping. It rejects the whole file if the list of tenants seems to
// be misplaced, because treating that list as empty would lock out all clients.
func (r *parsedFile) topLevel(top document.Value) {
	if top.Kind != document.Mapping && top.Kind != document.Nothing {
		r.wrongKind(top, position{line: top.Line}, "a mapping with anonymous, tenants or both")
		r.refused = true
	}
	tenants, strayList := false, false
	for _, v := range top.Fields {
		name, p := v.Key, position{line: v.Line}
		if v.First > 0 {
			r.fault(p.child(p.line, shorten(name)), "is already on line %d: keep one", v.First)
		}
		switch name {
		case "tenants":
			tenants = true
			r.tenants(v.Value, p)
		case "anonymous":
			e := r.tenant(v.Value, p.child(p.line, name), true)
			e.faulty = e.faulty || v.First > 0
			r.anonymous = e
		default:
			r.fault(p.child(p.line, shorten(name)), "unknown field: want one of anonymous, tenants")
			strayList = strayList || v.Value.Kind == document.Sequence
			// A faulty entry keeps its previous definition, so a typo does not lock out the clients
			// without a key.
			if r.anonymous == nil && misspelt(name, "anonymous") {
				r.anonymous = &tenantEntry{tenant: &Tenant{}, line: p.line, faulty: true}
			}
		}
	}
	// A list under an unknown key is probably the tenants under a misspelt one.
	if strayList && !tenants {
		r.refused = true
	}
}

// misspelt reports whether an unknown key may be a typo of another. The first letter decides, so
// that old_keys or disabled_keys are not mistaken for typos.
func misspelt(name, as string) bool {
	return name != "" && strings.EqualFold(name[:1], as[:1])
}

func (r *parsedFile) tenants(n document.Value, p position) {
	r.noTenants = n.Kind == document.Sequence && len(n.List) == 0
	if n.Kind == document.Mapping && n.Of("name").Kind == document.Scalar { // a single tenant
		n = document.Value{Line: n.Line, Kind: document.Sequence, List: []document.Value{n}}
	}
	before := r.faultCount()
	r.list(n, position{line: p.line}, "tenants", func(n document.Value, p position) { r.entries = append(r.entries, r.tenant(n, p, false)) })
	if len(r.entries) == 0 && r.faultCount() > before {
		r.refused = true
	}
}

const (
	maxFileBytes = 1 << 20 // half a second to parse
	maxSaltBytes = 256
)

// saltFile returns a decoder that reads a tenant's salt from a file and trims white space. A
// relative path starts at the keys file's directory.
func (r *parsedFile) saltFile(t *Tenant) decodeFunc {
	return r.scalar("a file's path", func(name string) error {
		if name == "" {
			return errors.New("is empty: want a file's path")
		}
		path := name
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(r.path), path)
		}
		r.files = append(r.files, path)
		if _, err := os.Stat(path); err != nil && state.MaybeSecret(os.Stat, name) {
			return state.ErrMaybeSecret
		}
		text, unread := filewatch.ReadSetting(path, maxSaltBytes+2)
		salt, undecoded := document.Secret(text)
		if err := cmp.Or(unread, undecoded, checkSalt(salt)); err != nil {
			return fmt.Errorf("%.200q %w", path, err)
		}
		t.CacheSalt = salt
		return nil
	})
}

// checkSalt returns an error if a salt can't be sent in a request. The error never shows the salt.
func checkSalt(salt string) error {
	if salt == "" || len(salt) > maxSaltBytes {
		return fmt.Errorf("contains a salt of %d bytes: want 1 to %d", len(salt), maxSaltBytes)
	}
	if !utf8.ValidString(salt) || strings.IndexFunc(salt, unicode.IsControl) >= 0 {
		return fmt.Errorf("contains a salt with non-text bytes: want one line of it, such as `openssl rand -hex 32` prints")
	}
	return document.CheckSecret(salt)
}

// permissionProblem describes unsafe permissions of the file, or returns "".
func permissionProblem(path string, salted bool) string {
	switch {
	case state.OpenTo(os.Stat, path, 0o002):
		return "everyone may write the keys file, and so give themselves a key: chmod o-w"
	case salted && state.OpenTo(os.Stat, path, 0o004):
		return "everyone may read the keys file, and there are salts in it: chmod o-r, or use cache_salt_file"
	}
	return ""
}

package tenant

import (
	"strings"

	"kvca/proxy/document"
)

// reading is what the text of a keys file says, with everything that is wrong with it.
// merge makes a snapshot of it.
type reading struct {
	form
	refused    bool           // the file can't be used at all
	noTenants  bool           // it says `tenants: []`
	entries    []*tenantEntry // in the order of the file
	anonymous  *tenantEntry   // nil for none
	files      []string       // the keys file and the salts' files
	salted     bool           // a salt stands in the keys file itself
	bytes      int
	nameLines  map[string]int // the line of each tenant's name
	digestLine map[digest]int // the line of each key
}

// tenantEntry is one tenant as the file has it.
type tenantEntry struct {
	tenant *Tenant // its Name is "" where that is faulty; the other fields can be used only in an entry without faults
	line   int
	faulty bool // something is wrong with it; faults of single keys don't count
	keys   []listedKey
}

// listedKey is a key that stands below a tenant. Each stands there once.
type listedKey struct {
	digest digest
	line   int
	key    *key // nil where something else about it is faulty, such as its expiry
}

// readText reads the text of the keys file at path, and the salts' files that it names.
func readText(path string, text []byte) *reading {
	r := &reading{
		form: form{path: path}, files: []string{path}, bytes: len(text),
		nameLines: make(map[string]int), digestLine: make(map[digest]int),
	}
	if top := r.document(text); top.Kind == document.Unreadable {
		r.refused = true
	} else {
		r.topLevel(top)
	}
	return r
}

// topLevel reads the mapping that the file is. A list of tenants that can't be found
// refuses the whole file: taken for an empty one, it would end the service of everyone.
func (r *reading) topLevel(top document.Value) {
	if top.Kind != document.Mapping && top.Kind != document.Nothing {
		r.wrongKind(top, place{line: top.Line}, "a mapping with anonymous, tenants or both")
		r.refused = true
	}
	tenants, strayList := false, false
	for _, v := range top.Fields {
		name, p := v.Key, place{line: v.Line}
		if v.First > 0 {
			r.fault(p.of(p.line, show(name)), "is there on line %d already: keep one", v.First)
		}
		switch name {
		case "tenants":
			tenants = true
			r.tenants(v.Value, p)
		case "anonymous":
			e := r.tenant(v.Value, p.of(p.line, name), true)
			e.faulty = e.faulty || v.First > 0
			r.anonymous = e
		default:
			r.fault(p.of(p.line, show(name)), "no such key: want one of anonymous, tenants")
			strayList = strayList || v.Value.Kind == document.Sequence
			if r.anonymous == nil && misspelt(name, "anonymous") {
				r.anonymous = &tenantEntry{tenant: &Tenant{}, line: p.line, faulty: true}
			}
		}
	}
	if strayList && !tenants {
		r.refused = true
	}
}

// misspelt is whether a key that isn't known may be meant as another one. The first
// letter decides: old_keys, disabled_keys and the like are meant as they are written.
func misspelt(name, as string) bool {
	return name != "" && strings.EqualFold(name[:1], as[:1])
}

func (r *reading) tenants(n document.Value, p place) {
	r.noTenants = n.Kind == document.Sequence && len(n.List) == 0
	if n.Kind == document.Mapping && n.Of("name").Kind == document.Scalar { // a single tenant
		n = document.Value{Line: n.Line, Kind: document.Sequence, List: []document.Value{n}}
	}
	before := r.faultCount()
	r.list(n, place{line: p.line}, "tenants", func(n document.Value, p place) { r.entries = append(r.entries, r.tenant(n, p, false)) })
	if len(r.entries) == 0 && r.faultCount() > before {
		r.refused = true
	}
}

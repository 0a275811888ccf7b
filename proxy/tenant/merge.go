package tenant

import (
	"slices"
	"sync/atomic"

	"kvca/state/keyring"
)

// snapshot is an immutable version of the keys file.
type snapshot struct {
	tenants   []*Tenant // in the order of the file, the anonymous one last
	anonymous *Tenant   // nil for none
	keys      map[digest]*key
	roster    *Roster
	salted    bool   // the keys file itself has a salt
	text      []byte // of the keys file; nil for tenants from the keyring
	// unread has the names and hashes that the file lists in entries which are not served, because
	// of their errors.
	unread []string
	// ofUnread has the valid keys of unread tenants. The keyring may have earlier settings for
	// those tenants.
	ofUnread map[digest]*key
}

// maxReserved is what the tenants' reserves must stay below together, in percent. It allows for
// rounding.
const maxReserved = 100 - 1e-9

// merger builds a snapshot from a file that may have faulty entries. A faulty entry neither grants
// nor removes anything:
//
//   - Its tenant keeps its previous definition. Without one it is not served.
//   - Its keys are those that the file lists, so removing a line always revokes the key.
//   - A key listed under two tenants stays with its previous tenant. Without one it is invalid.
type merger struct {
	*parsedFile // the file as it was read, with its errors
	before      *snapshot
	former      map[string]*Tenant        // before's tenants by name, except the anonymous one
	groups      map[string][]*tenantEntry // the entries of each name; more than one is an error
	order       []string                  // the order of groups in the file
	shared      map[digest]bool           // keys that are listed under more than one name
	after       *snapshot
}

// merge combines the file with the previous snapshot (nil at the start). It returns nil if the
// whole file is rejected. Rejected entries are recorded as errors.
func (r *parsedFile) merge(before *snapshot) *snapshot {
	if r.refused {
		return nil
	}
	start := before == nil
	if start {
		before = &snapshot{}
	}
	m := &merger{
		parsedFile: r, before: before, former: make(map[string]*Tenant), groups: make(map[string][]*tenantEntry), shared: make(map[digest]bool),
		after: &snapshot{keys: make(map[digest]*key), salted: r.salted, text: r.text},
	}
	for _, t := range before.tenants {
		if t != before.anonymous {
			m.former[t.Name] = t
		}
	}
	for _, e := range r.entries {
		if e.tenant.Name == "" {
			m.addNameless(e)
			continue
		}
		m.add(e.tenant.Name, e)
	}
	anonymous := m.chooseAnonymous()
	m.findShared()
	for _, name := range m.order {
		m.addTenant(name, m.groups[name])
	}
	if anonymous != nil {
		m.after.anonymous = anonymous
		m.after.tenants = append(m.after.tenants, anonymous)
	}
	m.checkReserves()
	m.noteUnread()
	m.after.roster = NewRoster(m.after.tenants)
	// A file without tenants is accepted only at a reload, and only if it says `tenants: []` and
	// has no error.
	if len(m.after.tenants) > 0 || r.noTenants && !start && r.faultCount() == 0 {
		return m.after
	}
	if r.faultCount() == 0 {
		r.fault(position{}, "there is no tenant: want a list of them under tenants, or anonymous for clients without a key")
	}
	return nil
}

// noteUnread sets snapshot.unread and snapshot.ofUnread.
func (m *merger) noteUnread() {
	if m.faultCount() == 0 {
		return
	}
	if m.anonymous != nil && m.after.anonymous == nil {
		m.after.unread = append(m.after.unread, keyring.Anonymous, m.anonymous.tenant.Name)
	}
	m.after.ofUnread = make(map[digest]*key)
	for _, e := range m.entries {
		if e.faulty {
			m.after.unread = append(m.after.unread, e.tenant.Name)
		}
		for _, l := range e.keys {
			switch {
			case m.after.keys[l.digest] != nil:
			case e.faulty && l.key != nil && !m.shared[l.digest] && len(m.groups[e.tenant.Name]) == 1:
				m.after.ofUnread[l.digest] = &key{tenant: e.tenant, expires: l.key.expires, note: l.key.note}
			default:
				m.after.unread = append(m.after.unread, l.digest.String())
			}
		}
	}
}

// checkReserves rejects reserves of 100 % or more together. No single tenant is at fault, so all
// stay served, with the reserves that they had before.
func (m *merger) checkReserves() {
	sum := 0.0
	for _, t := range m.after.tenants {
		sum += t.ReservedPercent
	}
	if sum < maxReserved {
		return
	}
	var last position
	for _, e := range append(slices.Clip(m.entries), m.anonymous) {
		if e == nil {
			continue
		}
		if e.reserve.line > last.line {
			last = e.reserve
		}
		e.tenant.ReservedPercent = 0
		if was := m.before.roster.Named(e.tenant.Name); was != nil {
			e.tenant.ReservedPercent = was.ReservedPercent
		}
	}
	m.fault(last, "the tenants reserve %.6g %% together: want less than 100, so that other requests can run; until then no reserve is added or changed", sum)
}

func (m *merger) add(name string, e *tenantEntry) {
	if m.groups[name] == nil {
		m.order = append(m.order, name)
	}
	m.groups[name] = append(m.groups[name], e)
}

// addNameless adds an entry without a valid name. It is attributed to the tenants that had its keys
// before and are not named elsewhere in the file.
func (m *merger) addNameless(e *tenantEntry) {
	parts := make(map[string]*tenantEntry)
	for _, l := range e.keys {
		k := m.before.keys[l.digest]
		if k == nil || m.nameLines[k.tenant.Name] > 0 {
			continue
		}
		name := k.tenant.Name
		if parts[name] == nil {
			parts[name] = &tenantEntry{tenant: &Tenant{Name: name}, line: e.line, faulty: true}
			m.add(name, parts[name])
		}
		parts[name].keys = append(parts[name].keys, l)
	}
}

// chooseAnonymous returns the anonymous tenant, or nil. If a tenant with keys has the same name,
// the one that existed before wins, and otherwise the one with keys.
func (m *merger) chooseAnonymous() *Tenant {
	if m.parsedFile.anonymous == nil {
		return nil
	}
	t, was := m.parsedFile.anonymous.tenant, m.before.anonymous
	if m.parsedFile.anonymous.faulty || m.groups[t.Name] != nil {
		t = was
	}
	if t != nil && m.groups[t.Name] != nil {
		if m.former[t.Name] != nil {
			return nil
		}
		m.groups[t.Name] = nil
	}
	return t
}

func (m *merger) findShared() {
	first := make(map[digest]string)
	for _, name := range m.order {
		for _, e := range m.groups[name] {
			for _, l := range e.keys {
				if other, ok := first[l.digest]; ok && other != name {
					m.shared[l.digest] = true
				}
				first[l.digest] = name
			}
		}
	}
}

// addTenant adds a tenant and its keys to the snapshot.
func (m *merger) addTenant(name string, group []*tenantEntry) {
	t, former := m.former[name], m.former[name]
	switch {
	case len(group) == 0:
		return
	case former == nil: // of two new ones the first counts
		group = group[:1]
		fallthrough
	case len(group) == 1:
		if !group[0].faulty {
			t = group[0].tenant
		}
	}
	if t == nil {
		return
	}
	if len(m.after.tenants) == maxTenants {
		m.fault(position{line: group[0].line}, "more than %d tenants: this one is rejected", maxTenants)
		return
	}
	m.after.tenants = append(m.after.tenants, t)
	for _, e := range group {
		for _, l := range e.keys {
			if k := m.chooseKey(name, l, len(group) == 1); k != nil {
				m.addKey(t, k, l.line)
			}
		}
	}
}

// chooseKey returns the definition to use for a key listed under a tenant, or nil. A key that is
// new to the tenant is accepted only if fresh is set. That is false for a tenant that is in the
// file twice. l.key is nil if the key's own entry is faulty, and its previous definition then
// stays, unless the entry ends it sooner.
func (m *merger) chooseKey(name string, l listedKey, fresh bool) *key {
	had := m.before.keys[l.digest]
	if had != nil && had.tenant.Name != name {
		had = nil
	}
	switch {
	case had == nil && (m.shared[l.digest] || !fresh):
		return nil
	case l.key == nil && had != nil:
		return had.endingBy(l.expires)
	}
	return l.key
}

func (m *merger) addKey(t *Tenant, k *key, line int) {
	switch {
	case m.after.keys[k.digest] != nil:
	case len(m.after.keys) == maxKeys:
		m.fault(position{line, "keys"}, "more than %d keys: this one is rejected", maxKeys)
	default:
		m.after.keys[k.digest] = &key{digest: k.digest, tenant: t, expires: k.expires, note: k.note, line: line, knownFingerprint: new(atomic.Pointer[string])}
	}
}

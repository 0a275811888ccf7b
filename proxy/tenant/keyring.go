package tenant

import (
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/document"
	"kvca/internal/seal"
	"kvca/state/keyring"
)

// MaxKeys is how many keys a file may have. No command adds a key to a cluster that already has
// that many working keys.
const MaxKeys = maxKeys

// MaxFileBytes is how long a keys file may be.
const MaxFileBytes = maxFileBytes

func (d digest) String() string { return hashPrefix + hex.EncodeToString(d[:]) }

// KeyValue is what the keyring has for a key. Its JSON form is stored, and passes between nodes.
//
// A tenant's value is its entry in Export, without keys and with an encrypted salt. A node compares
// values as texts to find what an edit has changed, so the same tenant or key must keep the same
// text in later releases.
type KeyValue struct {
	Tenant  string `json:"tenant"`
	Expires string `json:"expires,omitempty"`
	Note    string `json:"note,omitempty"`
}

func (v KeyValue) String() string {
	text, _ := json.Marshal(v) // texts: can't fail
	return string(text)
}

// ReadKeyValue rejects a field of a later release, which may be a restriction.
func ReadKeyValue(value string) (v KeyValue, err error) {
	decoder := json.NewDecoder(strings.NewReader(value))
	decoder.DisallowUnknownFields()
	return v, decoder.Decode(&v)
}

// ParseExpiry reads a key's expiry as the keys file has it. It returns the zero time for "".
func ParseExpiry(text string) (time.Time, error) {
	var k key
	if text == "" {
		return k.expires, nil
	}
	err := k.setExpiry(text)
	return k.expires, err
}

// CheckNote returns an error for a note that would not survive being written to a keys file.
func CheckNote(note string) error {
	if len(note) > MaxNoteBytes || strings.IndexFunc(note, func(r rune) bool { return r < ' ' || r == 0x7f || r == '\ufffd' }) >= 0 {
		return fmt.Errorf("%.40q can't be used: want one line of at most %d bytes", note, MaxNoteBytes)
	}
	return nil
}

// NewKeyValue takes the zero time for a key that never expires.
func NewKeyValue(tenant string, expires time.Time, note string) KeyValue {
	return KeyValue{tenant, formatExpiry(expires), note}
}

// CanonicalHash returns a key's hash as the keyring stores it. The error does not show the text.
func CanonicalHash(text string) (string, error) {
	sum, err := parseHash(text)
	return sum.String(), err
}

// FingerprintOf returns the fingerprint of the key with the given hash. It returns
// keyring.Anonymous unchanged. secret is as for Digests.
func FingerprintOf(hash string, secret []byte) string {
	return newFingerprinter(secret).of(hash)
}

// sharing connects a directory with the keyring.
type sharing struct {
	secret []byte
	sealer seal.Sealer
	onFile func(*keyring.File)

	mu sync.Mutex
	// fileTenants are the tenants in the keys file, and usedTenants the tenants of the last Use, by
	// their values. They save parsing.
	fileTenants, usedTenants map[string]*Tenant
	// usedKeys are the keys that are not revoked, by their hashes. keyFaults has the unreadable
	// ones.
	usedKeys  map[string]usedKey
	keyFaults map[string]error
	// usedFile is the keys file at the last Use.
	usedFile *snapshot
}

// usedKey is a parsed key of the keyring. Its key has no tenant, and no line number in a keys file.
type usedKey struct {
	key
	tenantName string
}

// defaultSettings is keyring.File.Defaults.
var defaultSettings = map[string]string{"class": strconv.Itoa(defaultClass), "weight": "1", "burst": strconv.Quote(defaultBurst.String())}

// Share passes each later version of the keys file to onFile, which must lead to a call of Use.
// Call it on a new directory, before any other method. secret is as for Digests.
func (d *Directory) Share(secret []byte, onFile func(*keyring.File)) {
	d.shared = &sharing{secret: secret, sealer: seal.New(secret), onFile: onFile, usedKeys: make(map[string]usedKey), keyFaults: make(map[string]error)}
}

func (sh *sharing) passFile(s *snapshot, modified time.Time) {
	f := &keyring.File{Defaults: defaultSettings, Unread: s.unread, Modified: modified}
	f.Tenants, f.Keys = make(map[string]string, len(s.tenants)), make(map[string]string, len(s.keys))
	byValue := make(map[string]*Tenant, len(s.tenants))
	for _, t := range s.tenants {
		f.Tenants[t.Name] = sh.valueOf(t)
		byValue[f.Tenants[t.Name]] = t
	}
	for _, keys := range []map[digest]*key{s.keys, s.ofUnread} {
		for sum, k := range keys {
			f.Keys[sum.String()] = NewKeyValue(k.tenant.Name, k.expires, k.note).String()
		}
	}
	if s.anonymous != nil {
		f.Keys[keyring.Anonymous] = KeyValue{Tenant: s.anonymous.Name}.String()
	}
	sh.mu.Lock()
	sh.fileTenants = byValue
	sh.mu.Unlock()
	sh.onFile(f)
}

func (sh *sharing) valueOf(t *Tenant) string {
	exported := t.export()
	if t.CacheSalt != "" {
		exported.CacheSalt = base64.RawStdEncoding.EncodeToString(sh.sealer.Seal([]byte(t.CacheSalt)))
	}
	text, _ := json.Marshal(exported) // texts and finite numbers: can't fail
	return string(text)
}

// tenantOf reverses valueOf.
func (sh *sharing) tenantOf(value string) (*Tenant, error) {
	entry, err := readJSON([]byte(value))
	if err != nil {
		return nil, fmt.Errorf("a tenant's settings %w", err)
	}
	for i, field := range entry.Fields {
		if field.Key == "cache_salt" {
			entry.Fields[i].Value.Text = sh.openSalt(field.Value.Text)
		}
	}
	r := newImport()
	return r.importTenant(entry, false).tenant, r.err()
}

// openSalt decrypts a salt. It returns a stand-in if the salt was encrypted with another
// --hash-key-file. The tenant then
// still has a cache of its own.
func (sh *sharing) openSalt(sealed string) string {
	raw, _ := base64.RawStdEncoding.DecodeString(sealed) // an invalid one fails to decrypt
	salt, err := sh.sealer.Open(raw)
	if err != nil {
		return hex.EncodeToString(sh.sealer.Seal([]byte(sealed))[:12])
	}
	return string(salt)
}

// Use applies a result of keyring.Replica.TakeChanges to all later requests. It leaves out a tenant
// or a key that it can't read, such as one with a field of a later release, and the error names
// those. A key whose tenant is missing does not work. Calls must not overlap.
func (d *Directory) Use(c keyring.Contents) error {
	sh, before, file := d.shared, d.snapshot.Load(), d.file.Load()
	byName, faults := sh.readTenants(c.Tenants)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	s := &snapshot{keys: make(map[digest]*key, len(sh.usedKeys))}
	outdated := maps.Keys(c.Keys)
	if before.keys != nil && file == sh.usedFile && maps.Equal(byName, before.roster.byName) {
		s.keys = maps.Clone(before.keys)
	} else {
		outdated = maps.Keys(sh.usedKeys)
	}
	sh.usedFile, file = file, cmp.Or(file, &snapshot{})
	for hash, value := range c.Keys {
		delete(s.keys, sh.usedKeys[hash].digest)
		sh.changeKey(hash, value)
	}
	for hash := range outdated {
		if k := sh.usableKey(hash, byName); k != nil && hash != keyring.Anonymous {
			k.line = cmp.Or(file.keys[k.digest], &key{}).line
			s.keys[k.digest] = k
		}
	}
	if k := sh.usableKey(keyring.Anonymous, byName); k != nil {
		s.anonymous = k.tenant
	}
	s.tenants = inFileOrder(byName, file, s.anonymous)
	s.roster = NewRoster(s.tenants)
	d.useShared(s)
	faults = slices.AppendSeq(faults, maps.Values(sh.keyFaults))
	slices.SortFunc(faults, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(faults[:min(len(faults), maxFaults)]...)
}

// changeKey takes a key's new value, or "" for a revoked key. sh.mu is held.
func (sh *sharing) changeKey(hash, value string) {
	delete(sh.usedKeys, hash)
	delete(sh.keyFaults, hash)
	if value == "" {
		return
	}
	used, err := readKey(hash, value)
	sh.usedKeys[hash] = used
	if err != nil {
		sh.keyFaults[hash] = fmt.Errorf("the key %s: %w", FingerprintOf(hash, sh.secret), err)
	}
}

// usableKey returns a key with its tenant, or nil if it must not work. sh.mu is held.
func (sh *sharing) usableKey(hash string, tenants map[string]*Tenant) *key {
	used := sh.usedKeys[hash]
	if used.tenant = tenants[used.tenantName]; used.tenant == nil || sh.keyFaults[hash] != nil {
		return nil
	}
	return &used.key
}

func readKey(hash, value string) (usedKey, error) {
	v, err := ReadKeyValue(value)
	used := usedKey{key{note: v.Note, knownFingerprint: new(atomic.Pointer[string])}, v.Tenant}
	if err == nil && hash != keyring.Anonymous {
		used.digest, err = parseHash(hash)
	}
	if err == nil {
		used.expires, err = ParseExpiry(v.Expires)
	}
	return used, err
}

// ActiveKeysNamed returns the hashes of the keys that are not revoked, and have a KeyName.
func (d *Directory) ActiveKeysNamed(name *KeyName) (hashes []string) {
	d.shared.mu.Lock()
	defer d.shared.mu.Unlock()
	for hash, used := range d.shared.usedKeys {
		if name.IsFingerprintOf(hash) || name.IsNote(used.note) {
			hashes = append(hashes, hash)
		}
	}
	return hashes
}

// readTenants also keeps the reserves below 100 %, which edits on different nodes may exceed
// together.
func (sh *sharing) readTenants(values map[string]string) (byName map[string]*Tenant, faults []error) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	byName = make(map[string]*Tenant, len(values))
	used, reserved := make(map[string]*Tenant, len(values)), 0.0
	for _, name := range slices.Sorted(maps.Keys(values)) {
		t := cmp.Or(sh.fileTenants[values[name]], sh.usedTenants[values[name]])
		if t == nil {
			var err error
			if t, err = sh.tenantOf(values[name]); err != nil {
				faults = append(faults, err)
				continue
			}
		}
		used[values[name]] = t
		if reserved+t.ReservedPercent >= maxReserved {
			faults = append(faults, fmt.Errorf("the tenant %s has no reserve, because the reserves of all keys files come to 100 %% or more", name))
			t = new(*t)
			t.ReservedPercent = 0
		}
		reserved += t.ReservedPercent
		byName[name] = t
	}
	sh.usedTenants = used
	return byName, faults
}

// inFileOrder returns the tenants that the file has, then the others by name, and then the
// anonymous one. It empties byName.
func inFileOrder(byName map[string]*Tenant, file *snapshot, anonymous *Tenant) (list []*Tenant) {
	take := func(name string) {
		if t := byName[name]; t != nil && t != anonymous {
			list = append(list, t)
		}
		delete(byName, name)
	}
	for _, t := range file.tenants {
		take(t.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		take(name)
	}
	if anonymous != nil {
		list = append(list, anonymous)
	}
	return list
}

// useShared activates a snapshot with tenants that may come from other nodes. It logs which keys
// have begun or ceased to work.
func (d *Directory) useShared(s *snapshot) {
	before := d.use(s)
	if before.keys == nil { // the node is starting
		return
	}
	onlyIn := func(a, b *snapshot) string {
		var fingerprints []string
		for sum, k := range a.keys {
			if b.keys[sum] == nil {
				fingerprints = append(fingerprints, k.fingerprint(d.shared.secret))
			}
		}
		slices.Sort(fingerprints)
		return document.JoinNames(fingerprints)
	}
	d.logDifference("tenants and keys changed", before, s, slog.String("added_keys", onlyIn(s, before)), slog.String("removed_keys", onlyIn(before, s)))
}

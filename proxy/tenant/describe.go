package tenant

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/state/chain"
	"kvca/state/quota"
)

// SecretDigests stand for what is secret in a keys file. Each is the same for the same secrets in any order.
type SecretDigests struct {
	// Keys covers each key with its tenant and expiry. KeyCount is their number.
	Keys     string
	KeyCount int
	// Salts covers each tenant's cache salt.
	Salts string
}

// DigestSecret returns the secret for Digests and fingerprints, which is the same on all nodes of a cluster.
func DigestSecret(hashKey chain.Key) []byte {
	return fmt.Append(nil, "compare nodes ", hashKey.K0, hashKey.K1)
}

// Digests returns the digests of the version that is in force. They are keyed by secret: without it, they can't
// be used to test a guess of a key or a salt.
func (d *Directory) Digests(secret []byte) SecretDigests {
	s := d.snapshot.Load()
	keys := hmac.New(sha256.New, secret)
	for _, k := range s.sortedKeys() {
		fmt.Fprintf(keys, "key %x %q %d\n", k.digest, k.tenant.Name, k.expires.Unix())
	}
	salts := hmac.New(sha256.New, secret)
	for _, name := range slices.Sorted(slices.Values(s.roster.Names())) {
		if salt := s.roster.Named(name).CacheSalt; salt != "" {
			fmt.Fprintf(salts, "salt %q %q\n", name, salt)
		}
	}
	return SecretDigests{Keys: hex.EncodeToString(keys.Sum(nil)[:8]), KeyCount: len(s.keys), Salts: hex.EncodeToString(salts.Sum(nil)[:8])}
}

func (s *snapshot) sortedKeys() []*key {
	return slices.SortedFunc(maps.Values(s.keys), func(a, b *key) int { return bytes.Compare(a.digest[:], b.digest[:]) })
}

// Description is a tenant without its secrets, under the names of the keys file. Its JSON form is part of /config, and of Export.
type Description struct {
	Name            string                       `json:"name"`
	Keys            []KeyDescription             `json:"keys"`
	Models          []string                     `json:"models,omitempty"`
	HasCacheSalt    bool                         `json:"has_cache_salt,omitempty"`
	Class           int                          `json:"class"`
	TimePerToken    string                       `json:"time_per_token,omitempty"`
	QueueWait       string                       `json:"queue_wait,omitempty"`
	ClientTimeout   string                       `json:"client_timeout,omitempty"`
	Weight          float64                      `json:"weight"`
	ReservedPercent float64                      `json:"reserved_percent,omitempty"`
	Priority        int                          `json:"priority,omitempty"`
	Trusted         bool                         `json:"trusted,omitempty"`
	Limits          LimitsDescription            `json:"limits,omitzero"`
	PerModel        map[string]LimitsDescription `json:"per_model,omitempty"`
	PerUser         LimitsDescription            `json:"per_user,omitzero"`
}

// KeyDescription is a key without its hash.
type KeyDescription struct {
	// Fingerprint tells keys apart. It is keyed like SecretDigests.
	Fingerprint string    `json:"fingerprint"`
	Note        string    `json:"note,omitempty"`
	Expires     time.Time `json:"expires,omitzero"`
}

func (k *key) describe(secret []byte) KeyDescription {
	return KeyDescription{Fingerprint: k.computeFingerprint(secret), Note: k.note, Expires: k.expires}
}

func (k *key) computeFingerprint(secret []byte) string {
	mac := hmac.New(sha256.New, secret)
	fmt.Fprintf(mac, "fingerprint %x", k.digest)
	return hex.EncodeToString(mac.Sum(nil)[:4])
}

// fingerprint is computeFingerprint for requests, which computes it once.
func (k *key) fingerprint(secret []byte) string {
	if known := k.knownFingerprint.Load(); known != nil {
		return *known
	}
	computed := k.computeFingerprint(secret)
	k.knownFingerprint.Store(&computed)
	return computed
}

// ListedKey is a key with its tenant. Its JSON form is part of /keys.
type ListedKey struct {
	Tenant string `json:"tenant"`
	KeyDescription
	// Line is that of the keys file, and 0 on a node that has learned its keys.
	Line int `json:"line,omitempty"`
}

// Keys returns the keys that are in force, by tenant and line. secret is as for Digests.
func (d *Directory) Keys(secret []byte) []ListedKey {
	list, revoked := []ListedKey{}, d.revoked.Load()
	for _, k := range d.snapshot.Load().sortedKeys() {
		if !revoked.has(k) {
			list = append(list, ListedKey{k.tenant.Name, k.describe(secret), k.line})
		}
	}
	slices.SortStableFunc(list, func(a, b ListedKey) int { return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Line, b.Line)) })
	return list
}

// LimitsDescription is Limits under the names of the keys file.
type LimitsDescription struct {
	Requests   float64 `json:"requests_per_second,omitempty"`
	Tokens     float64 `json:"tokens_per_second,omitempty"`
	Concurrent int     `json:"concurrent,omitempty"`
	Burst      string  `json:"burst,omitempty"`
	// CachedTokenWeight is nil where the keys file has none.
	CachedTokenWeight *float64 `json:"cached_token_weight,omitempty"`
}

func (t *Tenant) describeLimits(name string, l quota.Limit) LimitsDescription {
	d := LimitsDescription{Requests: l.Requests, Tokens: l.Tokens, Concurrent: l.Concurrent}
	if weight, ok := t.CachedTokenWeights[name]; ok {
		d.CachedTokenWeight = &weight
	}
	if l.Burst > 0 {
		d.Burst = l.Burst.String()
	}
	return d
}

// Describe returns the tenants that are in force, in the order of Tenants. secret is as for Digests.
func (d *Directory) Describe(secret []byte) []Description {
	s := d.snapshot.Load()
	keys := make(map[string][]KeyDescription)
	for _, k := range s.sortedKeys() {
		keys[k.tenant.Name] = append(keys[k.tenant.Name], k.describe(secret))
	}
	list := make([]Description, len(s.tenants))
	for i, t := range s.tenants {
		list[i] = t.describe(keys[t.Name])
	}
	return list
}

func (t *Tenant) describe(keys []KeyDescription) Description {
	d := Description{
		Name: t.Name, Keys: append([]KeyDescription{}, keys...), Models: t.Models, HasCacheSalt: t.CacheSalt != "",
		Class: t.Class, Weight: t.Weight, ReservedPercent: t.ReservedPercent, Priority: t.Priority, Trusted: t.Trusted,
		Limits: t.describeLimits("", t.Limits), PerModel: make(map[string]LimitsDescription, len(t.PerModel)),
		PerUser: t.describeLimits(perUserName, t.PerUser),
	}
	if t.TimePerToken > 0 {
		d.TimePerToken = t.TimePerToken.String()
	}
	if t.ClientTimeout > 0 {
		d.ClientTimeout = t.ClientTimeout.String()
	}
	if t.QueueWait > 0 {
		d.QueueWait = t.QueueWait.String()
	}
	for model, l := range t.PerModel {
		d.PerModel[model] = t.describeLimits(model, l)
	}
	return d
}

// difference lists what a reload changed. It holds names only, because values may be secrets.
type difference struct {
	added, removed []string
	changed        []string // tenant: fields
}

// diffSnapshots compares two snapshots, in file order.
func diffSnapshots(before, after *snapshot) difference {
	var d difference
	old := make(map[string]*Tenant, len(before.tenants))
	for _, t := range before.tenants {
		old[t.Name] = t
	}
	oldKeys, newKeys := before.keysByTenant(), after.keysByTenant()
	for _, t := range after.tenants {
		was := old[t.Name]
		delete(old, t.Name)
		if was == nil {
			d.added = append(d.added, t.Name)
			continue
		}
		fields := t.changedFields(was)
		if !maps.Equal(oldKeys[was], newKeys[t]) {
			fields = append(fields, "keys")
		}
		if (was == before.anonymous) != (t == after.anonymous) {
			fields = append(fields, "anonymous")
		}
		if len(fields) > 0 {
			d.changed = append(d.changed, t.Name+": "+strings.Join(fields, " "))
		}
	}
	for _, t := range before.tenants {
		if old[t.Name] != nil {
			d.removed = append(d.removed, t.Name)
		}
	}
	return d
}

// changedFields returns the names of the fields that differ, except keys.
func (t *Tenant) changedFields(was *Tenant) (fields []string) {
	for _, f := range []struct {
		name    string
		differs bool
	}{
		{"models", !slices.Equal(t.Models, was.Models)},
		{"cache_salt", t.CacheSalt != was.CacheSalt},
		{"class", t.Class != was.Class},
		{"time_per_token", t.TimePerToken != was.TimePerToken},
		{"queue_wait", t.QueueWait != was.QueueWait},
		{"client_timeout", t.ClientTimeout != was.ClientTimeout},
		{"priority", t.Priority != was.Priority},
		{"weight", t.Weight != was.Weight},
		{"reserved_percent", t.ReservedPercent != was.ReservedPercent},
		{"trusted", t.Trusted != was.Trusted},
		{"limits", t.Limits != was.Limits},
		{"cached_token_weight", !maps.Equal(t.CachedTokenWeights, was.CachedTokenWeights)},
		{"per_model", !maps.Equal(t.PerModel, was.PerModel)},
		{"per_user", t.PerUser != was.PerUser},
	} {
		if f.differs {
			fields = append(fields, f.name)
		}
	}
	return fields
}

// keysByTenant returns each tenant's keys with their expiry and note.
func (s *snapshot) keysByTenant() map[*Tenant]map[digest]string {
	all := make(map[*Tenant]map[digest]string, len(s.tenants))
	for d, k := range s.keys {
		if all[k.tenant] == nil {
			all[k.tenant] = make(map[digest]string)
		}
		all[k.tenant][d] = fmt.Sprint(k.expires.Unix(), k.note)
	}
	return all
}

func (d *Directory) logDifference(before, after *snapshot) {
	diff := diffSnapshots(before, after)
	what, where := "keys file changed", slog.String("file", d.path)
	if d.source != "" {
		what, where = "the cluster's tenants changed", slog.String("source", d.source)
	}
	if len(diff.added)+len(diff.removed)+len(diff.changed) == 0 {
		d.log.Info("keys file read again, the tenants and keys in force stay the same", where)
		return
	}
	d.log.Info(what, where, slog.Int("tenants", len(after.tenants)), slog.Int("keys", len(after.keys)),
		slog.String("added", document.JoinNames(diff.added)), slog.String("removed", document.JoinNames(diff.removed)), slog.String("changed", document.JoinNames(diff.changed)))
}

// exportedFile is the top level of an export.
type exportedFile struct {
	Tenants   []*exportedTenant `json:"tenants"`
	Anonymous *exportedTenant   `json:"anonymous,omitempty"`
}

// exportedTenant is a Description with the tenant's secrets. Its fields hide those of the Description that have the same name. Name and
// Models are among them only to keep the members' order, since nodes tell exports apart by a digest of their bytes.
type exportedTenant struct {
	Name      string        `json:"name"`
	Keys      []exportedKey `json:"keys,omitempty"`
	Models    []string      `json:"models,omitempty"`
	CacheSalt string        `json:"cache_salt,omitempty"`
	Description
}

type exportedKey struct {
	Hash    string `json:"hash"`
	Expires string `json:"expires,omitempty"`
	Note    string `json:"note,omitempty"`
}

// Export returns the version in force for Import. The same tenants give the same bytes. They hold salts and the hashes of keys, so they
// must pass only over an authenticated, encrypted connection.
//
// The tenants travel as a keys file in JSON, with each salt in place of its file:
//
//	{"tenants":[{"name":"acme","keys":[{"hash":"sha256:9f86..."}],"cache_salt":"0123abcd","limits":{"concurrent":2}}]}
//
// The receiver reads that by the rules of the keys file. A field is written only if it is set, so a node of an earlier release refuses
// only the tenants that use a field which it does not know.
func (d *Directory) Export() []byte {
	s := d.snapshot.Load()
	keys := make(map[*Tenant][]exportedKey)
	for _, k := range s.sortedKeys() {
		keys[k.tenant] = append(keys[k.tenant], exportedKey{hashPrefix + hex.EncodeToString(k.digest[:]), formatExpiry(k.expires), k.note})
	}
	file := exportedFile{Tenants: []*exportedTenant{}}
	for _, t := range s.tenants {
		if t == s.anonymous {
			file.Anonymous = t.export(nil)
		} else {
			file.Tenants = append(file.Tenants, t.export(keys[t]))
		}
	}
	text, _ := json.Marshal(file) // texts and finite numbers: can't fail
	return text
}

func (t *Tenant) export(keys []exportedKey) *exportedTenant {
	d := t.describe(nil)
	d.HasCacheSalt = false // a keys file has no such key
	return &exportedTenant{Name: t.Name, Keys: keys, Models: t.Models, CacheSalt: t.CacheSalt, Description: d}
}

func formatExpiry(expires time.Time) string {
	const lastYear = 9999 // that a time can be written with
	switch {
	case expires.IsZero():
		return ""
	case expires.Year() > lastYear: // the end of 9999-12-31
		return expires.AddDate(0, 0, -1).Format(time.DateOnly)
	}
	return expires.Format(time.RFC3339Nano)
}

// Import returns a directory of the tenants that a peer's Export has written. It follows no file, and opens none. source names that peer in
// logs and errors.
//
// A tenant with a fault is left out, and its keys are not known. That includes a field of a later release, which may be a restriction.
// refused joins those faults. err is for a text that can't be used at all, and the directory is then nil.
func Import(text []byte, source string, log *slog.Logger) (d *Directory, refused, err error) {
	top, err := readJSON(text)
	if err != nil {
		return nil, nil, fmt.Errorf("the tenants of %s: %w", source, err)
	}
	for _, field := range top.Fields {
		if field.Key != "tenants" && field.Key != "anonymous" {
			return nil, nil, fmt.Errorf("the tenants of %s: no such key: %s", source, shorten(field.Key))
		}
	}
	if top.Of("tenants").Kind != document.Sequence {
		return nil, nil, fmt.Errorf("the tenants of %s: want a list under tenants", source)
	}
	r := &parsedFile{decoder: decoder{path: "the tenants of " + source}, isImported: true, nameLines: make(map[string]int), digestLine: make(map[digest]int)}
	for _, entry := range top.Of("tenants").List {
		r.entries = append(r.entries, r.importTenant(entry, false))
	}
	if entry := top.Of("anonymous"); entry.Kind != document.Nothing {
		r.anonymous = r.importTenant(entry, true)
	}
	refused = r.err()
	d = &Directory{source: source, log: cmp.Or(log, slog.New(slog.DiscardHandler)), now: time.Now, metrics: newAuthMetrics(), replaced: make(chan struct{}, 1)}
	d.snapshot.Store(cmp.Or(r.merge(nil), &snapshot{roster: NewRoster(nil)}))
	return d, refused, nil
}

// importTenant reads one tenant. Its faults begin with its name, since they have no line.
func (r *parsedFile) importTenant(entry document.Value, anonymous bool) *tenantEntry {
	return r.tenant(entry, position{path: shorten(entry.Of("name").Text)}, anonymous)
}

// readJSON is document.Read for an export, which may be larger than a keys file.
func readJSON(text []byte) (document.Value, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var top map[string]any
	if decoder.Decode(&top) != nil {
		return document.Value{}, errors.New("are no JSON object") // the decoder's error may quote a salt
	}
	return valueOf(top), nil
}

func valueOf(decoded any) (v document.Value) {
	switch x := decoded.(type) {
	case map[string]any:
		v.Kind = document.Mapping
		for _, key := range slices.Sorted(maps.Keys(x)) {
			v.Fields = append(v.Fields, document.Field{Key: key, Value: valueOf(x[key])})
		}
	case []any:
		v.Kind = document.Sequence
		for _, element := range x {
			v.List = append(v.List, valueOf(element))
		}
	case string:
		v = document.Value{Kind: document.Scalar, Text: x}
	case json.Number:
		v = document.Value{Kind: document.Scalar, Text: x.String()}
	case bool:
		v = document.Value{Kind: document.Scalar, Text: strconv.FormatBool(x)}
	default:
		v.Kind = document.Nothing
	}
	return v
}

// AnonymousKey stands among the hashes of keys for the access without a key.
const AnonymousKey = "anonymous"

// ExportedKeys returns the hashes of the keys in what Export has written, and AnonymousKey if it has that tenant. It returns nil for
// any other text.
func ExportedKeys(text []byte) (hashes []string) {
	var file struct {
		Tenants   []struct{ Keys []struct{ Hash string } }
		Anonymous *struct{}
	}
	if json.Unmarshal(text, &file) != nil {
		return nil
	}
	for _, t := range file.Tenants {
		for _, k := range t.Keys {
			hashes = append(hashes, k.Hash)
		}
	}
	if file.Anonymous != nil {
		hashes = append(hashes, AnonymousKey)
	}
	return hashes
}

// ExportWithout returns what Export has written, without those of its ExportedKeys that are revoked. It keeps the fields of a later
// release. It returns nil, which Import refuses, for any other text.
func ExportWithout(text []byte, isRevoked func(hash string) bool) []byte {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var top map[string]any
	if decoder.Decode(&top) != nil {
		return nil
	}
	if isRevoked(AnonymousKey) {
		delete(top, "anonymous")
	}
	tenants, _ := top["tenants"].([]any)
	for _, entry := range tenants {
		fields, _ := entry.(map[string]any)
		keys, _ := fields["keys"].([]any)
		keys = slices.DeleteFunc(keys, func(key any) bool {
			keyFields, _ := key.(map[string]any)
			hash, _ := keyFields["hash"].(string)
			return isRevoked(hash)
		})
		if len(keys) == 0 {
			delete(fields, "keys")
		} else {
			fields["keys"] = keys
		}
	}
	text, _ = json.Marshal(top) // it was JSON before
	return text
}

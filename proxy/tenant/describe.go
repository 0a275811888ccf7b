package tenant

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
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

// SecretDigests summarize the secrets in a keys file. Each is the same for the same secrets in any
// order.
type SecretDigests struct {
	// Keys covers each key with its tenant and expiry. KeyCount is their number.
	Keys     string
	KeyCount int
	// Salts covers each tenant's cache salt.
	Salts string
}

// DigestSecret returns the secret for Digests and fingerprints, which is the same on all nodes of a
// cluster.
func DigestSecret(hashKey chain.Key) []byte {
	return fmt.Append(nil, "compare nodes ", hashKey.K0, hashKey.K1)
}

// Digests returns the digests of the version that is in effect. They are keyed by secret: without
// it, they can't be used to test a guess of a key or a salt.
func (d *Directory) Digests(secret []byte) SecretDigests {
	s := d.snapshot.Load()
	keys := hmac.New(sha256.New, secret)
	var line []byte
	// fmt would take 4 ms for 10,000 keys, and no name needs an escape.
	for _, k := range s.sortedKeys() {
		line = hex.AppendEncode(append(line[:0], "key "...), k.digest[:])
		line = append(append(append(line, ` "`...), k.tenant.Name...), `" `...)
		line = append(strconv.AppendInt(line, k.expires.Unix(), 10), '\n')
		keys.Write(line)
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

// Description is a tenant without its secrets, under the names of the keys file. Its JSON form is
// part of /config, and of Export.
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
	// Fingerprint identifies the key. It is keyed like SecretDigests.
	Fingerprint string    `json:"fingerprint"`
	Note        string    `json:"note,omitempty"`
	Expires     time.Time `json:"expires,omitzero"`
}

func (k *key) describe(secret []byte) KeyDescription {
	return KeyDescription{Fingerprint: k.computeFingerprint(secret), Note: k.note, Expires: k.expires}
}

func (k *key) computeFingerprint(secret []byte) string {
	return FingerprintOf(k.digest.String(), secret)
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
	// Line is its line in the keys file, and 0 for a key that this node's file does not have.
	Line int `json:"line,omitempty"`
}

// Keys returns the keys that are in effect, by tenant, line and note. secret is as for Digests.
func (d *Directory) Keys(secret []byte) []ListedKey {
	list := []ListedKey{}
	for _, k := range d.snapshot.Load().keys {
		list = append(list, ListedKey{k.tenant.Name, k.describe(secret), k.line})
	}
	slices.SortFunc(list, compareListed)
	return list
}

// ListKeys is Directory.Keys for some of the keyring's keys, whose values it gets by their hashes.
func ListKeys(values map[string]string, secret []byte) (list []ListedKey) {
	for hash, value := range values {
		used, _ := readKey(hash, value) // what can be read is listed
		list = append(list, ListedKey{Tenant: used.tenantName, KeyDescription: KeyDescription{FingerprintOf(hash, secret), used.note, used.expires}})
	}
	slices.SortFunc(list, compareListed)
	return list
}

func compareListed(a, b ListedKey) int {
	return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Line, b.Line), cmp.Compare(a.Note, b.Note), cmp.Compare(a.Fingerprint, b.Fingerprint))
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
	d := LimitsDescription{Requests: l.Requests, Tokens: l.Tokens, Concurrent: l.Concurrent, Burst: describeDuration(l.Burst)}
	if weight, ok := t.CachedTokenWeights[name]; ok {
		d.CachedTokenWeight = &weight
	}
	return d
}

// Describe returns the tenants that are in effect, in the order of Tenants. secret is as for
// Digests.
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
	d := Description{Name: t.Name, Keys: append([]KeyDescription{}, keys...)}
	for _, f := range fields {
		if f.describe != nil {
			f.describe(t, &d)
		}
	}
	return d
}

func (t *Tenant) describePerModel() map[string]LimitsDescription {
	limits := make(map[string]LimitsDescription, len(t.PerModel))
	for model, l := range t.PerModel {
		limits[model] = t.describeLimits(model, l)
	}
	return limits
}

// describeDuration returns "" for a duration that is not set.
func describeDuration(d time.Duration) string {
	if d <= 0 {
		return ""
	}
	return d.String()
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
	hasOtherKeys := make(map[string]bool)
	before.noteOwnKeys(after, hasOtherKeys)
	after.noteOwnKeys(before, hasOtherKeys)
	for _, t := range after.tenants {
		was := old[t.Name]
		delete(old, t.Name)
		if was == nil {
			d.added = append(d.added, t.Name)
			continue
		}
		changed := t.changedFields(was)
		if hasOtherKeys[t.Name] {
			changed = append(changed, "keys")
		}
		if (was == before.anonymous) != (t == after.anonymous) {
			changed = append(changed, "anonymous")
		}
		if len(changed) > 0 {
			d.changed = append(d.changed, t.Name+": "+strings.Join(changed, " "))
		}
	}
	for _, t := range before.tenants {
		if old[t.Name] != nil {
			d.removed = append(d.removed, t.Name)
		}
	}
	return d
}

// noteOwnKeys notes the names of the tenants with a key that another snapshot lacks or has with
// other values.
func (s *snapshot) noteOwnKeys(other *snapshot, tenants map[string]bool) {
	for d, k := range s.keys {
		if o := other.keys[d]; o != k && (o == nil || o.tenant.Name != k.tenant.Name || !o.expires.Equal(k.expires) || o.note != k.note) {
			tenants[k.tenant.Name] = true
		}
	}
}

// logDifference logs nothing, and returns false, for equal snapshots.
func (d *Directory) logDifference(message string, before, after *snapshot, more ...any) (differs bool) {
	diff := diffSnapshots(before, after)
	if len(diff.added)+len(diff.removed)+len(diff.changed) == 0 {
		return false
	}
	d.log.Info(message, append(more, slog.Int("tenants", len(after.tenants)), slog.Int("keys", len(after.keys)),
		slog.String("added", document.JoinNames(diff.added)), slog.String("removed", document.JoinNames(diff.removed)), slog.String("changed", document.JoinNames(diff.changed)))...)
	return true
}

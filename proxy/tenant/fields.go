package tenant

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/router/queue"
)

// field is one setting of a tenant. The parser, the description, the log of a reload and the digest
// all follow from the table fields.
type field struct {
	// key is the setting's name in the keys file.
	key string
	// value returns the setting, for comparisons and the digest.
	value func(t *Tenant) any
	// read returns the setting's parser, and describe copies the setting to a Description. Both are
	// nil for a part of other settings.
	read     func(r *parsedFile, e *tenantEntry) decodeFunc
	describe func(t *Tenant, d *Description)
	digest   digestForm
}

// digestForm is how a setting appears in the text that DigestSettings hashes. Nodes of different
// releases compare that digest, so a tenant that does not use a new setting must keep its text. Add
// a new setting at the end of the table, with the default form.
type digestForm uint8

const (
	// keyAndValueIfSet is a line with the key and the value, unless the setting has its zero value.
	keyAndValueIfSet digestForm = iota
	// valueIfSet is the same without the key.
	valueIfSet
	// inFirstLine is a value in the tenant's first line, after its name.
	inFirstLine
	// secretValue is left out, because status shows the digest.
	secretValue
)

// fields has all settings of a tenant but its name and its API keys.
var fields = []field{
	{
		key: "models", digest: inFirstLine,
		value: func(t *Tenant) any { return t.Models },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return func(n document.Value, p position) { r.models(e.tenant, n, p) }
		},
		describe: func(t *Tenant, d *Description) { d.Models = t.Models },
	},
	{
		key: "cache_salt", digest: secretValue,
		value:    func(t *Tenant) any { return t.CacheSalt },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.salt(e.tenant) },
		describe: func(t *Tenant, d *Description) { d.HasCacheSalt = t.CacheSalt != "" },
	},
	{
		key: "class", digest: inFirstLine,
		value:    func(t *Tenant) any { return t.Class },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.integer(&e.tenant.Class, 0, lowestClass) },
		describe: func(t *Tenant, d *Description) { d.Class = t.Class },
	},
	{
		key: "priority", digest: inFirstLine,
		value:    func(t *Tenant) any { return t.Priority },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.scalar("0 or 100", e.tenant.setPriority) },
		describe: func(t *Tenant, d *Description) { d.Priority = t.Priority },
	},
	{
		key: "weight", digest: inFirstLine,
		value: func(t *Tenant) any { return t.Weight },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return r.number(&e.tenant.Weight, queue.MinWeight, queue.MaxWeight)
		},
		describe: func(t *Tenant, d *Description) { d.Weight = t.Weight },
	},
	{
		key: "reserved_percent", digest: inFirstLine,
		value: func(t *Tenant) any { return t.ReservedPercent },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return noting(&e.reserve, r.percent(&e.tenant.ReservedPercent))
		},
		describe: func(t *Tenant, d *Description) { d.ReservedPercent = t.ReservedPercent },
	},
	{
		key: "trusted", digest: inFirstLine,
		value:    func(t *Tenant) any { return t.Trusted },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.boolean(&e.tenant.Trusted) },
		describe: func(t *Tenant, d *Description) { d.Trusted = t.Trusted },
	},
	{
		key: "limits", digest: inFirstLine,
		value: func(t *Tenant) any { return t.Limits },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return func(n document.Value, p position) { e.tenant.Limits = r.limits(e.tenant, "", n, p) }
		},
		describe: func(t *Tenant, d *Description) { d.Limits = t.describeLimits("", t.Limits) },
	},
	{
		key: "cached_token_weight", digest: valueIfSet, // a part of limits, per_model and per_user
		value: func(t *Tenant) any { return t.CachedTokenWeights },
	},
	{
		key: "per_model", digest: inFirstLine,
		value: func(t *Tenant) any { return t.PerModel },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return func(n document.Value, p position) { r.perModel(e.tenant, n, p) }
		},
		describe: func(t *Tenant, d *Description) { d.PerModel = t.describePerModel() },
	},
	{
		key: "time_per_token", digest: valueIfSet,
		value:    func(t *Tenant) any { return t.TimePerToken },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.timePerToken(e.tenant) },
		describe: func(t *Tenant, d *Description) { d.TimePerToken = describeDuration(t.TimePerToken) },
	},
	{
		key:   "queue_wait",
		value: func(t *Tenant) any { return t.QueueWait },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return r.duration(&e.tenant.QueueWait, time.Millisecond, MaxQueueWait)
		},
		describe: func(t *Tenant, d *Description) { d.QueueWait = describeDuration(t.QueueWait) },
	},
	{
		key:      "client_timeout",
		value:    func(t *Tenant) any { return t.ClientTimeout },
		read:     func(r *parsedFile, e *tenantEntry) decodeFunc { return r.clientTimeout(e.tenant) },
		describe: func(t *Tenant, d *Description) { d.ClientTimeout = describeDuration(t.ClientTimeout) },
	},
	{
		key:   "per_user",
		value: func(t *Tenant) any { return t.PerUser },
		read: func(r *parsedFile, e *tenantEntry) decodeFunc {
			return func(n document.Value, p position) { e.tenant.PerUser = r.limits(e.tenant, perUserName, n, p) }
		},
		describe: func(t *Tenant, d *Description) { d.PerUser = t.describeLimits(perUserName, t.PerUser) },
	},
}

// isSet reports whether the tenant's setting is neither zero nor an empty map.
func (f *field) isSet(t *Tenant) bool {
	v := reflect.ValueOf(f.value(t))
	if v.Kind() == reflect.Map {
		return v.Len() > 0
	}
	return !v.IsZero()
}

// changedFields returns the keys of the settings that differ between two versions of a tenant.
func (t *Tenant) changedFields(was *Tenant) (keys []string) {
	for _, f := range fields {
		if (f.isSet(t) || f.isSet(was)) && !reflect.DeepEqual(f.value(t), f.value(was)) {
			keys = append(keys, f.key)
		}
	}
	return keys
}

// DigestSettings returns eight hex digits that are the same for the same tenants, in any order.
// Status shows the digest, so it leaves out API keys and salts.
func DigestSettings(tenants []*Tenant) string {
	texts := make([]string, len(tenants))
	for i, t := range tenants {
		texts[i] = t.digestText()
	}
	slices.Sort(texts)
	sum := sha256.Sum256([]byte(strings.Join(texts, "")))
	return hex.EncodeToString(sum[:4])
}

func (t *Tenant) digestText() string {
	firstLine := []any{t.Name}
	var moreLines []byte
	for _, f := range fields {
		switch {
		case f.digest == inFirstLine:
			firstLine = append(firstLine, f.value(t))
		case f.digest == valueIfSet && f.isSet(t):
			moreLines = fmt.Appendln(moreLines, f.value(t))
		case f.digest == keyAndValueIfSet && f.isSet(t):
			moreLines = fmt.Appendln(moreLines, f.key, f.value(t))
		}
	}
	return fmt.Sprintln(firstLine...) + string(moreLines)
}

package tenant

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"kvca/proxy/document"
)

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
		{"priority", t.Priority != was.Priority},
		{"weight", t.Weight != was.Weight},
		{"reserved_percent", t.ReservedPercent != was.ReservedPercent},
		{"trusted", t.Trusted != was.Trusted},
		{"limits", t.Limits != was.Limits},
		{"cached_token_weight", !maps.Equal(t.CachedTokenWeights, was.CachedTokenWeights)},
		{"per_model", !maps.Equal(t.PerModel, was.PerModel)},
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
	if len(diff.added)+len(diff.removed)+len(diff.changed) == 0 {
		d.log.Info("keys file read again, the tenants and keys in force stay the same", slog.String("file", d.path))
		return
	}
	d.log.Info("keys file changed", slog.String("file", d.path), slog.Int("tenants", len(after.tenants)), slog.Int("keys", len(after.keys)),
		slog.String("added", document.JoinNames(diff.added)), slog.String("removed", document.JoinNames(diff.removed)), slog.String("changed", document.JoinNames(diff.changed)))
}

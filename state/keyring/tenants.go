package keyring

import (
	"encoding/json"
	"maps"
	"slices"
)

// settings are the leaves of a tenant's JSON object by their paths. A path is a JSON list of field
// names, such as ["limits","concurrent"], and a leaf is JSON too.
//
// A tenant is the value of its entry, overlaid with its setting entries that have a higher Stamp.
// An edit writes one entry for each changed setting, so edits of different settings all hold, even
// if their nodes have not heard each other. It also writes the result into the tenant's entry, but
// raises that Stamp only by one. So the entry alone is complete, and hides no unseen setting.
type settings map[string]string

func settingName(tenant, path string) string { return settingPrefix + tenant + " " + path }

// settingsOf leaves out the leaves that defaults has under their last field name.
func settingsOf(value string, defaults map[string]string) settings {
	s := make(settings)
	var add func(path []string, leaf json.RawMessage)
	add = func(path []string, leaf json.RawMessage) {
		var fields map[string]json.RawMessage
		if json.Unmarshal(leaf, &fields) == nil {
			for name, inner := range fields {
				add(append(slices.Clip(path), name), inner)
			}
		} else if len(path) > 0 && defaults[path[len(path)-1]] != string(leaf) {
			text, _ := json.Marshal(path) // texts: can't fail
			s[string(text)] = string(leaf)
		}
	}
	add(nil, json.RawMessage(value))
	return s
}

// encode reverses settingsOf. It leaves out a setting that is removed or unreadable.
func (s settings) encode() string {
	top := make(map[string]any)
	for _, text := range slices.Sorted(maps.Keys(s)) {
		var path []string
		if json.Unmarshal([]byte(text), &path) != nil || len(path) == 0 || !json.Valid([]byte(s[text])) {
			continue
		}
		object := top
		for _, name := range path[:len(path)-1] {
			inner, isObject := object[name].(map[string]any)
			if !isObject {
				inner = make(map[string]any)
				object[name] = inner
			}
			object = inner
		}
		object[path[len(path)-1]] = json.RawMessage(s[text])
	}
	text, _ := json.Marshal(top) // valid JSON: can't fail
	return string(text)
}

// changesSince returns the settings that differ from an earlier version, with "" for a removed one.
func (s settings) changesSince(before settings) settings {
	changes := maps.Clone(s)
	for path, leaf := range before {
		if changes[path] = s[path]; s[path] == leaf {
			delete(changes, path)
		}
	}
	return changes
}

// overlay returns a tenant's value with some changes. The text stays the same if they change nothing.
func overlay(value string, changes settings) string {
	if len(changes) == 0 {
		return value
	}
	all, isChanged := settingsOf(value, nil), false
	for path, leaf := range changes {
		isChanged = isChanged || all[path] != leaf
		all[path] = leaf
	}
	if !isChanged {
		return value
	}
	return all.encode()
}

// indexTenant updates a tenant in the active contents.
func (r *ring) indexTenant(name string) {
	whole := r.get(tenantPrefix + name)
	if whole.Value == "" {
		delete(r.active.Tenants, name)
		return
	}
	later := make(settings)
	for _, path := range r.settings[name] {
		if e := r.get(settingName(name, path)); e.Stamp > whole.Stamp {
			later[path] = e.Value
		}
	}
	r.active.Tenants[name] = overlay(whole.Value, later)
}

// changeTenant writes some settings of a tenant, and its value with them. It creates a missing tenant.
func (r *ring) changeTenant(name, value string, changes settings, now int64) {
	whole := Entry{tenantPrefix + name, value, -now}
	if known := r.entries[whole.Name]; known != nil {
		whole.Stamp = known.Stamp + 1
	}
	r.merge(whole)
	for _, path := range slices.Sorted(maps.Keys(changes)) {
		r.set(settingName(name, path), changes[path], max(now, whole.Stamp+1))
	}
}

// deleteTenant also hides the tenant's settings from a later tenant of that name.
func (r *ring) deleteTenant(name string, now int64) {
	for _, path := range r.settings[name] {
		now = max(now, r.get(settingName(name, path)).Stamp)
	}
	r.set(tenantPrefix+name, "", now)
}

// tenantOf returns the name of a key's tenant.
func tenantOf(keyValue string) string {
	var key struct{ Tenant string }
	_ = json.Unmarshal([]byte(keyValue), &key) // an unreadable key has no tenant
	return key.Tenant
}

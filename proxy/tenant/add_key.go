package tenant

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"

	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// KeyAddition is a key for AddKey.
type KeyAddition struct {
	// Hash is a result of the function Hash. Note may be "".
	Tenant, Hash, Note string
	// Class is that of a new tenant, and nil for the default. An existing tenant must have it already.
	Class *int
}

// AddKey adds a key to the keys file at path. It creates the file, readable only by its owner, and the tenant if they are missing.
// All other text stays as it is, and so do the file's encoding and line ends. It returns the names of the tenants that the file had
// before. It returns an error and changes nothing if the file has faults, has the key already, is being changed by another call, or has
// a layout that can't be extended.
//
// It builds several candidates, each the whole text with the key inserted at a likely place, and takes the first that parses to
// the intended result.
func AddKey(path string, a KeyAddition) (tenantsBefore []string, err error) {
	if err := new(Tenant).setName(a.Tenant); err != nil {
		return nil, fmt.Errorf("tenant: %w", err)
	}
	if a.Class != nil && (*a.Class < 0 || *a.Class > lowestClass) {
		return nil, fmt.Errorf("class: %d is out of range: want 0 to %d", *a.Class, lowestClass)
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("another command is changing %s: try again, or remove %[1]s.lock if none is", path)
	} else if err != nil {
		return nil, fmt.Errorf("lock the keys file: %w", err)
	}
	defer os.Remove(lock.Name())
	defer lock.Close()
	var content []byte
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		if content, err = filewatch.ReadSetting(path, maxFileBytes); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	before := readText(path, content)
	extended, err := a.extend(before)
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(before.nameLines)), growFile(path, extended, len(content))
}

// extend returns the file's content with the key. It reads each candidate as a node would, so that none has another effect.
func (a *KeyAddition) extend(before *parsedFile) ([]byte, error) {
	path := before.path
	if err := before.err(); err != nil {
		return nil, fmt.Errorf("correct the keys file first: %w", err)
	}
	added, err := parseHash(a.Hash)
	if err != nil {
		return nil, fmt.Errorf("hash: %w", err)
	}
	if line := before.digestLine[added]; line > 0 {
		return nil, fmt.Errorf("%s:%d has this key already", path, line)
	}
	if err := a.checkRoom(before.merge(nil)); err != nil {
		return nil, fmt.Errorf("%s %w", path, err)
	}
	for _, candidate := range a.candidates(before.text) {
		if len(candidate) > maxFileBytes {
			return nil, fmt.Errorf("%s would exceed %d bytes, the limit of a keys file: remove keys, notes or comments first", path, maxFileBytes)
		}
		after := readText(path, candidate)
		s := after.merge(nil)
		if s == nil || after.err() != nil || len(s.keys) != len(before.digestLine)+1 || s.keys[added] == nil {
			continue
		}
		switch t := s.keys[added].tenant; {
		case t.Name != a.Tenant:
		case a.Class != nil && *a.Class != t.Class:
			return nil, fmt.Errorf("the tenant %s has the class %d already: change that in %s", t.Name, t.Class, path)
		default:
			return candidate, nil
		}
	}
	return nil, fmt.Errorf("%s has conflicting settings, or no list to which a key of %s can be added: edit it by hand", path, a.Tenant)
}

// checkRoom fails if the key or its tenant would pass a limit. s may be nil.
func (a *KeyAddition) checkRoom(s *snapshot) error {
	switch {
	case s == nil:
	case len(s.keys) >= maxKeys:
		return fmt.Errorf("has %d keys, the limit of a keys file: remove one first", maxKeys)
	case len(s.tenants) >= maxTenants && !slices.ContainsFunc(s.tenants, func(t *Tenant) bool { return t.Name == a.Tenant }):
		return fmt.Errorf("has %d tenants, the limit of a keys file: remove one first", maxTenants)
	}
	return nil
}

// candidates returns the contents of the file that may be the right one.
func (a *KeyAddition) candidates(content []byte) [][]byte {
	key := strconv.Quote(a.Hash)
	if a.Note != "" {
		key = fmt.Sprintf(`{"hash": %s, "note": %q}`, key, a.Note)
	}
	file := newEditedFile(content)
	top, _ := document.Read(content) // it has no faults
	tenants, _ := top.Of("tenants").Elements()
	if i := slices.IndexFunc(tenants, func(t document.Value) bool { return t.Of("name").Text == a.Tenant }); i >= 0 {
		return file.addToList(tenants[i], "keys", listElement{flow: key, block: []string{"- " + key}})
	}
	e := listElement{flow: fmt.Sprintf(`{"name": %q, `, a.Tenant), block: []string{"- name: " + document.Value{Kind: document.Scalar, Text: a.Tenant}.String()}}
	if a.Class != nil {
		e.flow += fmt.Sprintf(`"class": %d, `, *a.Class)
		e.block = append(e.block, fmt.Sprint("  class: ", *a.Class))
	}
	e.flow += `"keys": [` + key + "]}"
	e.block = append(e.block, "  keys:", "  - "+key)
	return file.addToList(top, "tenants", e)
}

// growFile replaces a file's content of oldBytes by a longer one. It writes in place, so that the file keeps its owner, its links
// and its mounts. The new end is written first, so that a full disk leaves the old content.
func growFile(path string, content []byte, oldBytes int) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if _, err := file.WriteAt(content[oldBytes:], int64(oldBytes)); err != nil {
		return errors.Join(err, file.Truncate(int64(oldBytes)), file.Close())
	}
	_, err = file.WriteAt(content[:oldBytes], 0)
	return errors.Join(err, file.Sync(), file.Close())
}

package tenant

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// KeyAddition is a key for AddKey.
type KeyAddition struct {
	// Hash is a result of the function Hash. Note may be "".
	Tenant, Hash, Note string
	// Class is the priority class of a new tenant, and nil for the default. An existing tenant must
	// have it already.
	Class *int
}

// ErrManualEdit means that a keys file is valid, but AddKey can't extend it.
var ErrManualEdit = errors.New("edit it by hand")

// AddKey adds a key to the keys file at path. It creates the file, readable only by its owner, and
// the tenant if they are missing. All other text stays as it is. It returns the names of the
// tenants that the file had before.
//
// It returns an error and changes nothing if the file has errors, has the key already, or is being
// changed by another call. The error is ErrManualEdit if the file is not plain YAML in UTF-8.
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

// extend returns the file's content with the key. It reads the result as a node would, to be sure
// that the edit has no other effect.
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
	if bytes.IndexByte(before.text, 0) >= 0 { // no other valid file has a zero byte
		return nil, fmt.Errorf("%s is in UTF-16: save it as UTF-8, or %w", path, ErrManualEdit)
	}
	extended := []byte(a.insertInto(before.text))
	if len(extended) > maxFileBytes {
		return nil, fmt.Errorf("%s would exceed %d bytes, the limit of a keys file: remove keys, notes or comments first", path, maxFileBytes)
	}
	after := readText(path, extended)
	s := after.merge(nil)
	if s == nil || after.err() != nil || len(s.keys) != len(before.digestLine)+1 || s.keys[added] == nil || s.keys[added].tenant.Name != a.Tenant {
		return nil, fmt.Errorf("%s has conflicting settings, or is not plain YAML with one setting on a line and lists of keys: %w", path, ErrManualEdit)
	}
	if t := s.keys[added].tenant; a.Class != nil && *a.Class != t.Class {
		return nil, fmt.Errorf("the tenant %s has the class %d already: change that in %s", t.Name, t.Class, path)
	}
	return extended, nil
}

// checkRoom fails if the key or its tenant would exceed a limit. s may be nil.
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

// insertInto returns a file's text with the key, and with its tenant if that is new.
func (a *KeyAddition) insertInto(content []byte) string {
	key := strconv.Quote(a.Hash)
	if a.Note != "" {
		key = fmt.Sprintf(`{"hash": %s, "note": %q}`, key, a.Note)
	}
	file := editedFile(slices.Collect(strings.Lines(string(content))))
	top, _ := document.Read(content) // the content has no errors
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

// growFile replaces a file's content of oldBytes by a longer one. It writes in place, so that the
// file keeps its owner, its links and its mounts. The new end is written first, so that a full disk
// leaves the old content.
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

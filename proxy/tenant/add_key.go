package tenant

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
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
	// Class is that of a new tenant, and nil for the default. An existing tenant must have it already.
	Class *int
}

// AddKey adds a key to the keys file at path. It creates the file, readable only by its owner, and the tenant if they are missing.
// All other text stays as it is. It returns an error and changes nothing if the file has faults, has the key already, is being
// changed by another call, or has a layout that can't be extended.
//
// It builds several candidates, each the whole text with the key inserted at a likely place, and takes the first that parses to
// the intended result.
func AddKey(path string, a KeyAddition) error {
	if err := new(Tenant).setName(a.Tenant); err != nil {
		return fmt.Errorf("tenant: %w", err)
	}
	if a.Class != nil && (*a.Class < 0 || *a.Class > lowestClass) {
		return fmt.Errorf("class: %d is out of range: want 0 to %d", *a.Class, lowestClass)
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("another command is changing %s: try again, or remove %[1]s.lock if none is", path)
	} else if err != nil {
		return fmt.Errorf("lock the keys file: %w", err)
	}
	defer os.Remove(lock.Name())
	defer lock.Close()
	var text []byte
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		if text, err = filewatch.ReadSetting(path, maxFileBytes); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	extended, err := a.extend(path, string(text))
	if err != nil {
		return err
	}
	return growFile(path, []byte(extended), len(text))
}

// extend returns the file's text with the key. It reads each candidate as a node would, so that none has another effect.
func (a *KeyAddition) extend(path, text string) (string, error) {
	before := readText(path, []byte(text))
	if err := before.err(); err != nil {
		return "", fmt.Errorf("correct the keys file first: %w", err)
	}
	added, err := parseHash(a.Hash)
	if err != nil {
		return "", fmt.Errorf("hash: %w", err)
	}
	if line := before.digestLine[added]; line > 0 {
		return "", fmt.Errorf("%s:%d has this key already", path, line)
	}
	if err := a.checkRoom(before.merge(nil)); err != nil {
		return "", fmt.Errorf("%s %w", path, err)
	}
	for _, candidate := range a.candidates(text) {
		if len(candidate) > maxFileBytes {
			return "", fmt.Errorf("%s would exceed %d bytes, the limit of a keys file: remove keys, notes or comments first", path, maxFileBytes)
		}
		after := readText(path, []byte(candidate))
		s := after.merge(nil)
		if s == nil || after.err() != nil || len(s.keys) != len(before.digestLine)+1 || s.keys[added] == nil {
			continue
		}
		switch t := s.keys[added].tenant; {
		case t.Name != a.Tenant:
		case a.Class != nil && *a.Class != t.Class:
			return "", fmt.Errorf("the tenant %s has the class %d already: change that in %s", t.Name, t.Class, path)
		default:
			return candidate, nil
		}
	}
	return "", fmt.Errorf("%s has conflicting settings, or no list to which a key of %s can be added: edit it by hand", path, a.Tenant)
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

// candidates returns the texts that may be the right one.
func (a *KeyAddition) candidates(text string) []string {
	key := strconv.Quote(a.Hash)
	if a.Note != "" {
		key = fmt.Sprintf(`{"hash": %s, "note": %q}`, key, a.Note)
	}
	top, _ := document.Read([]byte(text)) // it has no faults
	tenants, _ := top.Of("tenants").Elements()
	if i := slices.IndexFunc(tenants, func(t document.Value) bool { return t.Of("name").Text == a.Tenant }); i >= 0 {
		return extendList(text, tenants[i], "keys", listElement{flow: key, block: []string{"- " + key}})
	}
	e := listElement{flow: fmt.Sprintf(`{"name": %q, `, a.Tenant), block: []string{"- name: " + document.Value{Kind: document.Scalar, Text: a.Tenant}.String()}}
	if a.Class != nil {
		e.flow += fmt.Sprintf(`"class": %d, `, *a.Class)
		e.block = append(e.block, fmt.Sprint("  class: ", *a.Class))
	}
	e.flow += `"keys": [` + key + "]}"
	e.block = append(e.block, "  keys:", "  - "+key)
	asFirstTenant := withLineEnd(text) + "tenants:\n" + strings.Join(e.block, "\n") + "\n"
	return append(extendList(text, top, "tenants", e), asFirstTenant)
}

// listElement is one element in both styles of YAML: as JSON for a list in brackets, and as the lines of a list with dashes.
type listElement struct {
	flow  string
	block []string
}

// extendList returns texts in which the list under a mapping's key may have the element. The parser tells only the key's line, and
// one line of JSON may have that key many times.
func extendList(text string, mapping document.Value, key string, e listElement) (candidates []string) {
	i := slices.IndexFunc(mapping.Fields, func(f document.Field) bool { return f.Key == key })
	lines := slices.Collect(strings.Lines(withLineEnd(text)))
	if i < 0 || mapping.Fields[i].Line > len(lines) {
		return nil
	}
	keyLine := mapping.Fields[i].Line - 1
	if len(mapping.Fields[i].Value.List) > 0 {
		e.flow += ", "
	}
	for _, match := range regexp.MustCompile(key+`["']?\s*:\s*\[`).FindAllStringIndex(lines[keyLine], maxListsInLine) {
		at := len(strings.Join(lines[:keyLine], "")) + match[1]
		candidates = append(candidates, text[:at]+e.flow+text[at:])
	}
	end, indent := endOfBlockList(lines, keyLine)
	margin := strings.Repeat(" ", indent)
	block := margin + strings.Join(e.block, "\n"+margin) + "\n"
	return append(candidates, strings.Join(slices.Insert(lines, end, block), ""))
}

// maxListsInLine bounds the candidates, each of which is a copy of the file that has to be parsed.
const maxListsInLine = 64

// endOfBlockList returns the index of the line behind the list with dashes that follows a key's line, and the dashes' indentation.
func endOfBlockList(lines []string, keyLine int) (end, indent int) {
	end = keyLine + 1
	indent = len(lines[keyLine]) - len(strings.TrimLeft(lines[keyLine], " -"))
	for i := end; i < len(lines); i++ {
		content := strings.TrimSpace(lines[i])
		if content == "" || content[0] == '#' {
			continue
		}
		depth := len(lines[i]) - len(strings.TrimLeft(lines[i], " "))
		if depth < indent || depth == indent && content[0] != '-' {
			break
		}
		if end == keyLine+1 {
			indent = depth
		}
		end = i + 1
	}
	return end, indent
}

func withLineEnd(text string) string {
	if text == "" || strings.HasSuffix(text, "\n") {
		return text
	}
	return text + "\n"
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

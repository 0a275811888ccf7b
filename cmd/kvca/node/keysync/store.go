package keysync

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"kvca/state/keyring"
)

const (
	formatLine  = "kvca keys 1\n"
	stateFile   = "keys"
	damagedFile = "keys.damaged"
)

// store is the state directory. It is not safe for concurrent use.
type store struct {
	directory string
	locked    *os.File // the directory; nil if it could not be opened
	// lines has the encoded entries of the last save, since most don't change.
	lines map[keyring.Entry][]byte
}

func (s *store) path(name string) string { return filepath.Join(s.directory, name) }

// lock returns an error only if another node has the directory. save reports any other fault.
func (s *store) lock() error {
	_ = os.MkdirAll(s.directory, 0o700)
	if s.locked, _ = os.Open(s.directory); s.locked != nil && isLockedByOther(s.locked) {
		s.locked.Close()
		return fmt.Errorf("another node uses %s: give each node a directory of its own", s.directory)
	}
	return nil
}

// load returns the stored entries, and none at the first start. With an error it returns the intact ones, and has moved the file aside.
func (s *store) load() ([]keyring.Entry, error) {
	text, err := os.ReadFile(s.path(stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var entries []keyring.Entry
	if err == nil {
		entries, err = decodeState(text)
	}
	if err != nil {
		err = errors.Join(err, os.Rename(s.path(stateFile), s.path(damagedFile)))
	}
	return entries, err
}

// hasDamagedFile reports whether a file that load has moved aside is still there.
func (s *store) hasDamagedFile() bool {
	_, err := os.Lstat(s.path(damagedFile))
	return err == nil
}

func decodeState(text []byte) (entries []keyring.Entry, err error) {
	rest, isKnown := bytes.CutPrefix(text, []byte(formatLine))
	if !isKnown {
		err = fmt.Errorf("it does not begin with %q, so it is damaged or of a later release", formatLine)
	}
	isComplete := false
	for line := range bytes.Lines(rest) {
		isComplete = string(line) == endLine(len(entries))
		var e keyring.Entry
		if _, entry, _ := bytes.Cut(line, []byte(" ")); bytes.Equal(line, withChecksum(bytes.TrimSuffix(entry, []byte("\n")))) && json.Unmarshal(entry, &e) == nil {
			entries = append(entries, e)
		}
	}
	if err == nil && !isComplete {
		err = errors.New("some of its lines are damaged or missing")
	}
	return entries, err
}

func withChecksum(entry []byte) []byte {
	return fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(entry), entry)
}

func endLine(entries int) string { return fmt.Sprintf("end %d\n", entries) }

// encode writes the revocations first, so that a truncated file has no key without its revocation.
func (s *store) encode(entries []keyring.Entry) []byte {
	revocations, others, lines := []byte(formatLine), []byte(nil), make(map[keyring.Entry][]byte, len(entries))
	for _, e := range entries {
		line := s.lines[e]
		if line == nil {
			text, _ := json.Marshal(e) // texts and numbers: can't fail
			line = withChecksum(text)
		}
		lines[e] = line
		if e.IsRevocation() {
			revocations = append(revocations, line...)
		} else {
			others = append(others, line...)
		}
	}
	s.lines = lines
	return append(append(revocations, others...), endLine(len(entries))...)
}

// save replaces the file, and returns once the new one is on the disk.
func (s *store) save(entries []keyring.Entry) error {
	if err := os.MkdirAll(s.directory, 0o700); err != nil {
		return err
	}
	temporary := s.path(stateFile + ".new")
	defer os.Remove(temporary)
	if err := writeAndSync(temporary, s.encode(entries)); err != nil {
		return err
	}
	if err := os.Rename(temporary, s.path(stateFile)); err != nil {
		return err
	}
	directory, err := os.Open(s.directory)
	if err != nil {
		return err
	}
	return errors.Join(directory.Sync(), directory.Close())
}

func writeAndSync(path string, text []byte) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if _, err := file.Write(text); err != nil {
		return errors.Join(err, file.Close())
	}
	return errors.Join(file.Sync(), file.Close())
}

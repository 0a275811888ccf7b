package keysync

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"

	"kvca/cmd/kvca/node/statedir"
	"kvca/state/keyring"
)

const (
	formatLine = "kvca keys 1\n"
	// lastFileLabel begins the line with keyring.Replica.LastFile.
	lastFileLabel = "file "
	// sharedFile has the cluster's keyring, and separateFile the keyring of a node with keys of its
	// own.
	sharedFile, separateFile = "keys", "separate/keys"
)

// stored is the content of a state file.
type stored struct {
	entries  []keyring.Entry
	lastFile string
}

// load returns the zero value at the first start. It never changes the file.
func load(dir *statedir.Dir, name string) (stored, error) {
	text, err := dir.Read(name)
	if err != nil {
		return stored{}, err
	}
	if text == nil && dir.Has(name+".damaged") {
		return stored{}, fmt.Errorf("%s.damaged is all that is left of the state file: %s", dir.Path(name), statedir.Remedy)
	}
	if text == nil {
		return stored{}, nil
	}
	s, err := decode(text)
	if err != nil {
		return stored{}, fmt.Errorf("%s %w: %s", dir.Path(name), err, statedir.Remedy)
	}
	return s, nil
}

func decode(text []byte) (s stored, err error) {
	rest, isKnown := bytes.CutPrefix(text, []byte(formatLine))
	if !isKnown {
		return s, errors.New("is damaged, or of a later release")
	}
	lines, position := 0, make(map[string]int)
	for line := range bytes.Lines(rest) {
		if rest = rest[len(line):]; len(rest) == 0 && bytes.Equal(line, endLine(lines)) {
			return s, nil
		}
		line, isLastFile := bytes.CutPrefix(line, []byte(lastFileLabel))
		_, content, _ := bytes.Cut(bytes.TrimSuffix(line, []byte("\n")), []byte(" "))
		var e keyring.Entry
		if !bytes.Equal(line, appendChecked(nil, content)) || !isLastFile && json.Unmarshal(content, &e) != nil {
			break
		}
		if isLastFile {
			s.lastFile = string(content)
			continue
		}
		lines++
		if i, isRepeated := position[e.Name]; isRepeated {
			s.entries[i] = e
			continue
		}
		position[e.Name] = len(s.entries)
		s.entries = append(s.entries, e)
	}
	return stored{}, fmt.Errorf("is damaged or truncated after %d entries", lines)
}

// appendChecked appends a line with a text after its checksum.
func appendChecked(to, text []byte) []byte {
	return fmt.Appendf(to, "%08x %s\n", crc32.ChecksumIEEE(text), text)
}

func endLine(entries int) []byte { return fmt.Appendf(nil, "end %d\n", entries) }

// journal has the lines of the state file's entries. Encoding 70,000 entries takes 0.1 s, so a
// change only adds lines, until the text has twice the size that it began with.
type journal struct {
	text  []byte
	lines int
	// through is the replica's sequence that text covers.
	through   uint64
	firstSize int
}

// since returns the sequence whose later changes the next call of add needs.
func (j *journal) since() uint64 {
	if len(j.text) > 2*j.firstSize {
		*j = journal{}
	}
	return j.through
}

func (j *journal) add(changed []keyring.Entry, through uint64) {
	for _, e := range changed {
		text, _ := json.Marshal(e) // texts and numbers: can't fail
		j.text = appendChecked(j.text, text)
	}
	if j.through == 0 {
		j.firstSize = len(j.text)
	}
	j.lines += len(changed)
	j.through = through
}

// file returns the parts of the state file.
func (j *journal) file(lastFile string) [][]byte {
	head := []byte(formatLine)
	if lastFile != "" {
		head = appendChecked(append(head, lastFileLabel...), []byte(lastFile))
	}
	return [][]byte{head, j.text, endLine(j.lines)}
}

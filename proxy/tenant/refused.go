package tenant

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"time"

	"kvca/internal/document"
)

// maxRefusedBytes bounds the text of a rejected file that is searched for keys. A longer file
// changes nothing.
const maxRefusedBytes = 16 * maxFileBytes

// afterRefused returns the snapshot without the access that a rejected file has taken away, or nil
// if that is none. Such a file has no usable structure, so its text is compared with the one in
// effect. It grants nothing.
//
// Say the file in effect has the keys A, B, C and D. An operator removes B, and leaves a bracket
// open. A, C and D are still in the text, so only B is revoked. If the text also is truncated in
// the line of D, then D stays: a full disk has removed it, and not an operator.
//
// A text without any known hash changes nothing, since it may be another file.
func (s *snapshot) afterRefused(text []byte) *snapshot {
	before, after := searchText(s.text), searchText(text)
	lastKnown := -1 // the position, in the active text, of the last hash that both texts have
	for d, was := range before.keys {
		if _, isListed := after.keys[d]; isListed || after.disabled[d] {
			lastKnown = max(lastKnown, was.offset)
		}
	}
	if lastKnown < 0 {
		return nil
	}
	isCutOff := isCutOff(after.text, before.text)
	wouldShow := func(offset int) bool { return !isCutOff || offset <= lastKnown }

	next := *s
	next.keys = maps.Clone(s.keys)
	for d, k := range s.keys {
		was, wasListed := before.keys[d]
		switch now, isListed := after.keys[d]; {
		case wasListed && !isListed && wouldShow(was.offset):
			delete(next.keys, d)
		case !isCutOff || was.offset != lastKnown: // or else its date may lack the last digit
			next.keys[d] = k.endingBy(now.expires)
		}
	}
	if s.anonymous != nil && before.anonymous >= 0 && after.anonymous < 0 && wouldShow(before.anonymous) {
		next.anonymous = nil
		next.tenants = s.tenants[:len(s.tenants)-1]
	}
	if maps.Equal(next.keys, s.keys) && next.anonymous == s.anonymous {
		return nil
	}
	next.roster = NewRoster(next.tenants)
	return &next
}

// isCutOff reports whether a text is the beginning of the previous text, or ends within a line and
// differently from any previous line.
func isCutOff(text, before []byte) bool {
	const compared = 2 // bytes, such as the "]}" of JSON
	ending := slices.Concat(text[max(len(text)-compared, 0):], []byte("\n"))
	lastLine := text[bytes.LastIndexByte(text, '\n')+1:]
	lines := slices.Concat([]byte("\n"), before, []byte("\n"))
	isWholeLine := len(bytes.TrimSpace(lastLine)) == 0 || bytes.Contains(lines, slices.Concat([]byte("\n"), lastLine, []byte("\n")))
	endsAsBefore := bytes.HasSuffix(slices.Concat(bytes.TrimSpace(before), []byte("\n")), ending)
	return bytes.HasPrefix(before, text) || !isWholeLine && !endsAsBefore
}

// searchedText is what the text of a keys file says about access, whatever its syntax.
type searchedText struct {
	text []byte // in UTF-8
	keys map[digest]mention
	// disabled has the hashes in comments and notes.
	disabled map[digest]bool
	// anonymous is the offset of that entry, or -1.
	anonymous int
}

// mention is a hash in a text.
type mention struct {
	offset  int
	expires time.Time // zero unless its entry has a valid one
}

const quoted = `"(?:[^"\\\n]|\\.)*"|'[^'\n]*'`

var (
	// proseOrQuoted matches a note, a comment as YAML or JSON's dialects write it, or else in its
	// group a quoted text, which has neither.
	proseOrQuoted = regexp.MustCompile(`["']?\bnote["']?[ \t]*:[ \t]*(?:` + quoted + `|[^,}\n]*)|(?:^|\s)(?:#.*|//.*|(?s:/\*.*?\*/))|\B(` + quoted + `)`)
	// entryBorder matches a bracket, a brace, or the dash of a list.
	entryBorder  = regexp.MustCompile(`(?m)[][{}]|^[ \t]*-\s`)
	hashDigits   = regexp.MustCompile(`\b[0-9a-fA-F]{64}\b`)
	expiresValue = regexp.MustCompile(`\bexpires["']?[ \t]*:[ \t]*["']?([^"'\n]*)`)
	// anonymousName also matches the usual typos.
	anonymousName = regexp.MustCompile(`(?im)(?:^|[{,])[ \t]*["']?anon\w*["']?[ \t]*(?:[:{]|$)`)
)

func searchText(raw []byte) searchedText {
	text, _ := document.Plain(raw) // what can be read of a damaged file counts
	found := searchedText{text: text, keys: make(map[digest]mention), disabled: make(map[digest]bool), anonymous: -1}
	active := bytes.Clone(text) // with spaces for comments and notes
	for _, at := range proseOrQuoted.FindAllSubmatchIndex(text, -1) {
		if isQuoted := at[2] >= 0; isQuoted {
			continue
		}
		for _, digits := range hashDigits.FindAll(text[at[0]:at[1]], -1) {
			found.disabled[digestIn(digits)] = true
		}
		for i := at[0]; i < at[1]; i++ {
			if active[i] != '\n' {
				active[i] = ' '
			}
		}
	}
	if at := anonymousName.FindIndex(active); at != nil {
		found.anonymous = at[0]
	}
	start := 0
	for _, border := range append(entryBorder.FindAllIndex(active, -1), []int{len(active), len(active)}) {
		found.addEntry(active[start:border[0]], start)
		start = border[1]
	}
	return found
}

// addEntry adds the hashes of a part of the text. An expiry counts only where it can belong to no
// other key.
func (t *searchedText) addEntry(entry []byte, offset int) {
	hashes := hashDigits.FindAllIndex(entry, -1)
	var expiring key
	if values := expiresValue.FindAllSubmatch(entry, -1); len(hashes) == 1 && len(values) == 1 {
		value := values[0][1]
		if expiring.setExpiry(string(value)) != nil {
			value, _, _ = bytes.Cut(value, []byte(",")) // within braces, another field may follow
			_ = expiring.setExpiry(string(value))       // a faulty one stays zero
		}
	}
	for _, at := range hashes {
		t.keys[digestIn(entry[at[0]:at[1]])] = mention{offset + at[0], expiring.expires}
	}
}

// digestIn reads a match of hashDigits.
func digestIn(digits []byte) digest {
	d, _ := parseHash(hashPrefix + string(digits))
	return d
}

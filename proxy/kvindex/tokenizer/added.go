package tokenizer

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// addedToken is an added token, as its file describes it. With SingleWord it does not match inside
// a word. With LStrip or RStrip it takes in the white space on that side. With Normalized it is
// looked for after Unicode normalization.
type addedToken struct {
	ID         uint32 `json:"id"`
	Content    string `json:"content"`
	SingleWord bool   `json:"single_word"`
	LStrip     bool   `json:"lstrip"`
	RStrip     bool   `json:"rstrip"`
	Normalized bool   `json:"normalized"`
}

// matcher finds added tokens in a text: the longest at each position. It is a trie of bytes whose
// edges are one map, from node and byte to node.
type matcher struct {
	first  [256]bool
	firsts []byte // the same bytes, as a list
	edges  map[uint32]uint32
	ends   map[uint32]addedToken
}

// maxNodes keeps a node and a byte within the 32 bits of an edge's key.
const maxNodes = 1 << 24

// add adds a token to the matcher. It returns false if there are too many.
func (m *matcher) add(token addedToken) bool {
	if token.Content == "" {
		return true
	}
	if m.edges == nil {
		m.edges, m.ends = map[uint32]uint32{}, map[uint32]addedToken{}
	}
	if b := token.Content[0]; !m.first[b] {
		m.first[b] = true
		m.firsts = append(m.firsts, b)
	}
	var node uint32
	for i := range len(token.Content) {
		key := node<<8 | uint32(token.Content[i])
		next, ok := m.edges[key]
		if !ok {
			next = uint32(len(m.edges) + 1)
			if next >= maxNodes {
				return false
			}
			m.edges[key] = next
		}
		node = next
	}
	m.ends[node] = token
	return true
}

// longest is the longest token that text[at:] begins with.
func (m *matcher) longest(text string, at int) (found addedToken, ok bool) {
	var node uint32
	for i := at; i < len(text); i++ {
		next, more := m.edges[node<<8|uint32(text[i])]
		if !more {
			break
		}
		node = next
		if token, end := m.ends[node]; end {
			found, ok = token, true
		}
	}
	return found, ok
}

// nextStart returns the first position from at on where a token may begin, or the text's length. In
// most models all begin with "<".
func (m *matcher) nextStart(text string, at int) int {
	if len(m.firsts) > 1 {
		for at < len(text) && !m.first[text[at]] {
			at++
		}
		return at
	}
	if len(m.firsts) == 1 {
		if found := strings.IndexByte(text[at:], m.firsts[0]); found >= 0 {
			return at + found
		}
	}
	return len(text)
}

// cut calls token for each added token of the text and plain for what is between
// them, in order.
func (m *matcher) cut(text string, plain func(string), token func(uint32)) {
	done := 0 // text[:done] has been passed on
	for at := m.nextStart(text, 0); at < len(text); at = m.nextStart(text, at+1) {
		found, ok := m.longest(text, at)
		if !ok {
			continue
		}
		start, end := at, at+len(found.Content)
		at = end - 1
		if found.SingleWord && (endsInWord(text[:start]) || beginsWithWord(text[end:])) {
			continue
		}
		if found.LStrip {
			start = max(done, len(strings.TrimRightFunc(text[:start], unicode.IsSpace)))
		}
		if found.RStrip {
			end = len(text) - len(strings.TrimLeftFunc(text[end:], unicode.IsSpace))
		}
		if done < start {
			plain(text[done:start])
		}
		token(found.ID)
		done = end
	}
	if done < len(text) {
		plain(text[done:])
	}
}

func endsInWord(s string) bool {
	r, n := utf8.DecodeLastRuneInString(s)
	return n > 0 && wordCharacter(r)
}

func beginsWithWord(s string) bool {
	r, n := utf8.DecodeRuneInString(s)
	return n > 0 && wordCharacter(r)
}

// wordCharacter is \w.
func wordCharacter(r rune) bool {
	return unicode.In(r, unicode.L, unicode.M, unicode.Nd, unicode.Nl, unicode.Pc,
		unicode.Other_Alphabetic, unicode.Join_Control)
}

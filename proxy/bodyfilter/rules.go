package bodyfilter

import (
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// Member is a member of a body's object.
type Member struct {
	Name, Value string
	// Raw says that Value is JSON, and is written as it is. Otherwise it is a text.
	Raw bool
}

// Rules are what is done with the members of a body. They must not change while
// they are in use. The zero value, and nil, leave everything as it is.
type Rules struct {
	// Strip are names of members to take away, Refuse those for which a request
	// is refused, which comes first. A trailing * stands for any ending. Too long
	// a list takes from clients what they may need, too short a one lets them
	// choose caches, ranks and templates.
	Strip, Refuse []string
	// Set are members that the body gets, in place of the client's own of these names.
	Set []Member
}

// empty reports whether there is nothing to do.
func (r *Rules) empty() bool {
	return r == nil || len(r.Strip) == 0 && len(r.Refuse) == 0 && len(r.Set) == 0
}

// action is what becomes of one member.
type action struct {
	refused string // the rule that refuses it
	drop    bool
}

// actionFor decides on the member whose key is quoted, with its quotes.
func (r *Rules) actionFor(quoted []byte) (action, bool) {
	key := quoted[1 : len(quoted)-1]
	for _, c := range key {
		if c == '\\' || c >= utf8.RuneSelf {
			var name string
			if json.Unmarshal(quoted, &name) != nil {
				return action{}, false
			}
			return r.decide(func(rule string) bool { return matchesText(rule, name) }), true
		}
	}
	return r.decide(func(rule string) bool { return matchesPlain(rule, key) }), true
}

func (r *Rules) decide(matches func(rule string) bool) action {
	for _, rule := range r.Refuse {
		if matches(rule) {
			return action{refused: rule}
		}
	}
	for i := range r.Set {
		if matches(r.Set[i].Name) {
			return action{drop: true}
		}
	}
	for _, rule := range r.Strip {
		if matches(rule) {
			return action{drop: true}
		}
	}
	return action{}
}

// matchesPlain compares a rule with a key of plain ASCII: nearly all keys are.
func matchesPlain(rule string, key []byte) bool {
	if n := len(rule) - 1; n >= 0 && rule[n] == '*' {
		return len(key) >= n && equalFold(rule[:n], key[:n])
	}
	return len(key) == len(rule) && equalFold(rule, key)
}

// equalFold compares two texts of the same length.
func equalFold(a string, b []byte) bool {
	for i := range b {
		if lower(a[i]) != lower(b[i]) {
			return false
		}
	}
	return true
}

func lower(c byte) byte {
	if c-'A' < 26 {
		c += 'a' - 'A'
	}
	return c
}

// matchesText compares a rule with any name, by the letters that Unicode takes
// for the same: a parser that has no regard to case has none to those either.
func matchesText(rule, name string) bool {
	stem, prefix := strings.CutSuffix(rule, "*")
	if !prefix {
		return strings.EqualFold(rule, name)
	}
	at := 0
	for range utf8.RuneCountInString(stem) {
		_, size := utf8.DecodeRuneInString(name[at:])
		at += size
	}
	return strings.EqualFold(stem, name[:at])
}

package bodyfilter

import (
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// Rules say what to do with the fields of an object. A name that ends in * matches all names with
// that prefix. The first list below that has a field's name decides what happens to that field.
// Rules must not change while they are in use. The zero value, and nil, leave everything as it is.
type Rules struct {
	// Pass are the fields that stay as they are.
	Pass []string
	// Refuse are the fields for which a request is rejected. An empty field asks for nothing, and
	// is only removed.
	Refuse []string
	// Set are fields that the body gets, in place of the client's own fields with these names. Only
	// the body's top-level object gets them.
	Set []Member
	// Strip are the fields that are removed.
	Strip []string
	// Rewrite are the fields whose values are replaced.
	Rewrite []Rewrite
	// Within has the rules for objects below this one.
	Within []Within
}

// Member is a field of a body's object.
type Member struct {
	Name, Value string
	// Raw says that Value is JSON, and is written as it is. Otherwise it is a text.
	Raw bool
}

// Rewrite replaces the value of a field, or each element if that is a list. An empty field is
// removed.
type Rewrite struct {
	Name string
	// To takes JSON, and returns JSON.
	To func(value []byte) []byte
	// Default is the text that the body's top-level object gets if it lacks the field, "" for none.
	Default string
}

// Within applies rules to the object that a field holds, or to each one in its lists.
type Within struct {
	Name  string
	Rules *Rules
}

// empty reports whether there is nothing to do.
func (r *Rules) empty() bool {
	return r == nil || len(r.Strip)+len(r.Refuse)+len(r.Set)+len(r.Rewrite)+len(r.Within) == 0
}

// action is what happens to one field. The zero value leaves it as it is.
type action struct {
	rule    string // the name in the rules that has matched
	refuse  bool
	drop    bool
	rewrite *Rewrite
	within  *Rules
}

// key is a field's name. Nearly all are plain ASCII, and need no decoding.
type key struct {
	plain   []byte
	decoded string // if plain is nil
}

// readKey reads a name with its quotes.
func readKey(quoted []byte) (key, bool) {
	plain := quoted[1 : len(quoted)-1]
	for _, c := range plain {
		if c == '\\' || c >= utf8.RuneSelf {
			var name string
			err := json.Unmarshal(quoted, &name)
			return key{decoded: name}, err == nil
		}
	}
	return key{plain: plain}, true
}

// matches reports whether any parser may read the key as the rule's name.
func (k *key) matches(rule string) bool {
	if k.plain == nil {
		return matchesText(rule, k.decoded)
	}
	return matchesPlain(rule, k.plain)
}

// is reports whether every parser reads the key as this name.
func (k *key) is(name string) bool { return string(k.plain) == name || k.decoded == name }

// firstMatch returns the first rule that matches the key, or "".
func (k *key) firstMatch(rules []string) string {
	for _, rule := range rules {
		if k.matches(rule) {
			return rule
		}
	}
	return ""
}

func (r *Rules) decide(k *key) action {
	if k.firstMatch(r.Pass) != "" {
		return action{}
	}
	if rule := k.firstMatch(r.Refuse); rule != "" {
		return action{rule: rule, refuse: true}
	}
	for i := range r.Set {
		if k.matches(r.Set[i].Name) {
			return action{drop: true}
		}
	}
	if k.firstMatch(r.Strip) != "" {
		return action{drop: true}
	}
	for i := range r.Rewrite {
		if k.matches(r.Rewrite[i].Name) {
			return action{rewrite: &r.Rewrite[i]}
		}
	}
	for _, w := range r.Within {
		if k.matches(w.Name) {
			return action{rule: w.Name, within: w.Rules}
		}
	}
	return action{}
}

// matchesPlain compares a rule with a key of plain ASCII, as nearly all keys are.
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

// matchesText compares a rule with any name, under Unicode's case folding, which a parser that
// ignores case also uses.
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

package jinja

import (
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/language"
)

func lowered(s string) string {
	if isASCII(s) {
		return strings.ToLower(s)
	}
	return cases.Lower(language.Und).String(s)
}

func uppered(s string) string {
	if isASCII(s) {
		return strings.ToUpper(s)
	}
	return cases.Upper(language.Und).String(s)
}

// titled is str.title: a letter begins a word if none is before it.
func titled(s string) string {
	inWord := false
	return strings.Map(func(r rune) rune {
		was := inWord
		inWord = unicode.IsLetter(r)
		if was {
			return unicode.ToLower(r)
		}
		return unicode.ToTitle(r)
	}, s)
}

// titledBySpace is the filter title: a word begins after space and some brackets.
func titledBySpace(s string) string {
	begins := true
	return strings.Map(func(r rune) rune {
		was := begins
		begins = isSpace(r) || strings.ContainsRune("-({[<", r)
		if was {
			return unicode.ToUpper(r)
		}
		return unicode.ToLower(r)
	}, s)
}

func capitalized(s string) string {
	first, n := utf8.DecodeRuneInString(s)
	if n == 0 {
		return ""
	}
	return string(unicode.ToTitle(first)) + lowered(s[n:])
}

// split is split or, from the right, rsplit.
func split(fromRight bool) methodOf {
	return func(f *frame, v Value, a arguments) Value {
		a.atMost(2, "sep", "maxsplit")
		s, most := v.(string), int(max(min(needInt(a.or(1, "maxsplit", int64(-1))), MaxOutput), -1))
		sep := a.or(0, "sep", nil)
		var parts []string
		switch {
		case sep == nil && most < 0:
			parts = strings.FieldsFunc(s, isSpace)
		case sep == nil:
			parts = fields(s, most, fromRight)
		case needString(sep) == "":
			fail("empty separator")
		case most < 0:
			parts = strings.Split(s, sep.(string))
		case fromRight:
			parts = splitRight(s, sep.(string), most)
		default:
			parts = strings.SplitN(s, sep.(string), most+1)
		}
		f.run.chargeBytes(16*len(parts) + len(s))
		return stringList(parts)
	}
}

func stringList(parts []string) *List {
	l := &List{Items: make([]Value, len(parts))}
	for i, p := range parts {
		l.Items[i] = p
	}
	return l
}

// fields splits at space at most n times.
func fields(s string, n int, fromRight bool) (parts []string) {
	if fromRight {
		fail("rsplit at space with maxsplit is not supported")
	}
	for s = strings.TrimLeftFunc(s, isSpace); s != ""; n-- {
		i := strings.IndexFunc(s, isSpace)
		if i < 0 || n == 0 {
			return append(parts, s)
		}
		parts = append(parts, s[:i])
		s = strings.TrimLeftFunc(s[i:], isSpace)
	}
	return parts
}

func splitRight(s, sep string, n int) []string {
	var parts []string
	for ; n > 0; n-- {
		i := strings.LastIndex(s, sep)
		if i < 0 {
			break
		}
		parts = append([]string{s[i+len(sep):]}, parts...)
		s = s[:i]
	}
	return append([]string{s}, parts...)
}

func splitLines(f *frame, v Value, a arguments) Value {
	a.atMost(1, "keepends")
	keep := truth(a.or(0, "keepends", false))
	s := v.(string)
	var lines []string
	for s != "" {
		i := strings.IndexFunc(s, func(r rune) bool {
			return r >= '\n' && r <= '\r' || r >= 0x1c && r <= 0x1e || r == 0x85 || r == 0x2028 || r == 0x2029
		})
		if i < 0 {
			lines = append(lines, s)
			break
		}
		_, n := utf8.DecodeRuneInString(s[i:])
		if n += i; strings.HasPrefix(s[i:], "\r\n") {
			n++
		}
		if keep {
			i = n
		}
		lines = append(lines, s[:i])
		s = s[n:]
	}
	f.run.chargeBytes(16 * len(lines))
	return stringList(lines)
}

func replaceMethod(f *frame, v Value, a arguments) Value {
	a.atMost(3)
	from, to := needString(a.must(0, "old")), needString(a.must(1, "new"))
	return replaced(f, v.(string), from, to, a.or(2, "", int64(-1)))
}

func replaced(f *frame, s, from, to string, count Value) string {
	n := -1
	if count != nil {
		n = int(max(min(needInt(count), MaxOutput), -1))
	}
	if grows := len(to) - len(from); grows > 0 {
		f.run.chargeBytes(len(s) + strings.Count(s, from)*grows)
	}
	f.run.chargeBytes(len(s))
	return strings.Replace(s, from, to, n)
}

func joinMethod(f *frame, v Value, a arguments) Value {
	a.atMost(1)
	var parts []string
	for _, x := range iterate(f, a.must(0, "iterable")) {
		parts = append(parts, needString(x))
	}
	return joined(f, parts, v.(string))
}

func joined(f *frame, parts []string, sep string) string {
	n := len(parts) * len(sep)
	for _, p := range parts {
		n += len(p)
	}
	f.run.chargeBytes(n)
	return strings.Join(parts, sep)
}

func countMethod(f *frame, v Value, a arguments) Value {
	a.atMost(1)
	f.run.chargeBytes(len(v.(string)))
	return int64(strings.Count(v.(string), needString(a.must(0, "sub"))))
}

// formatMethod is str.format of plain fields: {}, {0} and {name}.
func formatMethod(f *frame, v Value, a arguments) Value {
	var b strings.Builder
	s, next := v.(string), 0
	for i := 0; i < len(s); i++ {
		if s[i] != '{' && s[i] != '}' {
			b.WriteByte(s[i])
			continue
		}
		if i+1 < len(s) && s[i+1] == s[i] {
			b.WriteByte(s[i])
			i++
			continue
		}
		n := strings.IndexByte(s[i:], '}')
		if s[i] == '}' || n < 0 {
			fail("format: single %q", s[i])
		}
		field := s[i+1 : i+n]
		i += n
		if field == "" {
			field = strconv.Itoa(next)
			next++
		}
		var x Value
		var ok bool
		if k, err := strconv.Atoi(field); err == nil && k >= 0 {
			x, ok = a.get(k, "")
		} else {
			x, ok = a.named(field)
		}
		if !ok {
			fail("format: field %q is not supported", field)
		}
		b.WriteString(str(x))
		f.run.chargeBytes(b.Len())
	}
	return b.String()
}

// methodOf is a method of a type, with the value it is called on.
type methodOf func(f *frame, v Value, a arguments) Value

// method finds a method of a value's type. Methods that change a value don't exist
// in the sandbox that engines render in.
func method(v Value, name string) (methodOf, bool) {
	var m methodOf
	var ok, changes bool
	switch v := v.(type) {
	case string:
		m, ok = stringMethods[name]
	case *Dict:
		m, ok = dictMethods[name]
		changes = slices.Contains([]string{"clear", "pop", "popitem", "setdefault", "update"}, name)
	case *List:
		if v.kind != list {
			return nil, false
		}
		m, ok = listMethods[name]
		changes = slices.Contains([]string{"append", "clear", "extend", "insert", "pop", "remove", "reverse", "sort"}, name)
	}
	if changes {
		return func(*frame, Value, arguments) Value { fail("%s of a %s is not safe", name, typeName(v)); return nil }, true
	}
	return m, ok
}

var dictMethods = map[string]methodOf{
	"keys":   func(f *frame, v Value, _ arguments) Value { return &List{iterate(f, v), view} },
	"values": func(_ *frame, v Value, _ arguments) Value { return &List{slices.Clone(v.(*Dict).values), view} },
	"items":  func(f *frame, v Value, _ arguments) Value { return &List{pairs(f, v.(*Dict)), view} },
	"copy":   func(_ *frame, v Value, _ arguments) Value { return v },
	"get": func(_ *frame, v Value, a arguments) Value {
		a.atMost(2)
		if found, ok := v.(*Dict).get(a.must(0, "key")); ok {
			return found
		}
		return a.or(1, "", nil)
	},
}

var listMethods = map[string]methodOf{
	"index": func(_ *frame, v Value, a arguments) Value {
		a.atMost(1)
		i := slices.IndexFunc(v.(*List).Items, func(x Value) bool { return equal(x, a.must(0, "value")) })
		if i < 0 {
			fail("value is not in list")
		}
		return int64(i)
	},
	"count": func(_ *frame, v Value, a arguments) Value {
		a.atMost(1)
		n := int64(0)
		for _, x := range v.(*List).Items {
			if equal(x, a.must(0, "value")) {
				n++
			}
		}
		return n
	},
	"copy": func(_ *frame, v Value, _ arguments) Value { return v },
}

// isSpace is str.isspace of a character, which strip and split use.
func isSpace(r rune) bool { return unicode.IsSpace(r) || r >= 0x1c && r <= 0x1f }

// strip is one of strip, lstrip and rstrip.
func strip(left, right bool) methodOf {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(1)
		cut := isSpace
		if chars := a.or(0, "", nil); chars != nil {
			set := needString(chars)
			cut = func(r rune) bool { return strings.ContainsRune(set, r) }
		}
		s := v.(string)
		if left {
			s = strings.TrimLeftFunc(s, cut)
		}
		if right {
			s = strings.TrimRightFunc(s, cut)
		}
		return s
	}
}

// affix is startswith or endswith.
func affix(has func(s, part string) bool) methodOf {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(1)
		if l, ok := a.must(0, "prefix").(*List); ok && l.kind == tuple {
			return slices.ContainsFunc(l.Items, func(p Value) bool { return has(v.(string), needString(p)) })
		}
		return has(v.(string), needString(a.list[0]))
	}
}

// find is find, rfind, index or rindex: offsets count characters.
func find(index func(s, part string) int, must bool) methodOf {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(1)
		s := v.(string)
		i := index(s, needString(a.must(0, "sub")))
		if i < 0 {
			if must {
				fail("substring not found")
			}
			return int64(-1)
		}
		return int64(utf8.RuneCountInString(s[:i]))
	}
}

// every implements isdigit and similar methods: the string is not empty and all characters match.
func every(holds func(r rune) bool) methodOf {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(0)
		s := v.(string)
		return s != "" && !strings.ContainsFunc(s, func(r rune) bool { return !holds(r) })
	}
}

// mapped is a method without arguments that gives another string.
func mapped(to func(string) string) methodOf {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(0)
		return to(v.(string))
	}
}

var stringMethods = map[string]methodOf{
	"strip":        strip(true, true),
	"lstrip":       strip(true, false),
	"rstrip":       strip(false, true),
	"startswith":   affix(strings.HasPrefix),
	"endswith":     affix(strings.HasSuffix),
	"find":         find(strings.Index, false),
	"rfind":        find(strings.LastIndex, false),
	"index":        find(strings.Index, true),
	"rindex":       find(strings.LastIndex, true),
	"lower":        mapped(lowered),
	"upper":        mapped(uppered),
	"title":        mapped(titled),
	"capitalize":   mapped(capitalized),
	"isdigit":      every(unicode.IsDigit),
	"isnumeric":    every(unicode.IsNumber),
	"isalpha":      every(unicode.IsLetter),
	"isalnum":      every(func(r rune) bool { return unicode.IsLetter(r) || unicode.IsNumber(r) }),
	"isspace":      every(isSpace),
	"split":        split(false),
	"rsplit":       split(true),
	"splitlines":   splitLines,
	"replace":      replaceMethod,
	"join":         joinMethod,
	"count":        countMethod,
	"format":       formatMethod,
	"removeprefix": cutAffix(strings.TrimPrefix),
	"removesuffix": cutAffix(strings.TrimSuffix),
	"isupper": func(_ *frame, v Value, _ arguments) Value {
		return isCase(v.(string), unicode.IsUpper, unicode.IsLower)
	},
	"islower": func(_ *frame, v Value, _ arguments) Value {
		return isCase(v.(string), unicode.IsLower, unicode.IsUpper)
	},
}

func cutAffix(cut func(s, part string) string) methodOf {
	return func(_ *frame, v Value, a arguments) Value { return cut(v.(string), needString(a.must(0, "prefix"))) }
}

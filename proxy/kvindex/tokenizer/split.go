package tokenizer

import (
	"fmt"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/dlclark/regexp2"
	"golang.org/x/text/unicode/rangetable"
)

// step is one pre-tokenizer: it cuts a piece into parts, in order.
type step func(piece string, part func(string)) error

// rule is a split pattern written by hand. It returns the end of the match that begins at byte i,
// or i if there is none.
type rule func(r *reader, i int) int

// step cuts a piece into what the rule matches and what is between its matches.
func (match rule) step(piece string, part func(string)) error {
	r := read(piece)
	gap := 0
	for i := 0; i < len(piece); {
		end := match(&r, i)
		if end == i {
			_, i = r.at(i)
			continue
		}
		if gap < i {
			part(piece[gap:i])
		}
		part(piece[i:end])
		i, gap = end, end
	}
	if gap < len(piece) {
		part(piece[gap:])
	}
	return nil
}

// The split patterns of known models, as their files spell them.
const (
	tail = `| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+`
	head = `(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|`

	patternQwen     = head + `\p{N}` + tail
	patternLlama    = head + `\p{N}{1,3}` + tail
	patternO200k    = o200kUpper + `*` + o200kLower + `+` + o200kEnd + `|` + o200kUpper + `+` + o200kLower + `*` + o200kEnd + `|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+`
	o200kUpper      = `[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]`
	o200kLower      = `[\p{Ll}\p{Lm}\p{Lo}\p{M}]`
	o200kEnd        = `(?i:'s|'t|'re|'ve|'m|'ll|'d)?`
	patternNumbers3 = `\p{N}{1,3}`
	patternHan      = "[一-龥\u3040-ゟ゠-ヿ]+"
	patternDeepSeek = "[!\"#$%&'()*+,\\-./:;<=>?@\\[\\\\\\]^_`{|}~][A-Za-z]+|[^\r\n\\p{L}\\p{P}\\p{S}]?[\\p{L}\\p{M}]+| ?[\\p{P}\\p{S}]+[\r\n]*|\\s*[\r\n]+|\\s+(?!\\S)|\\s+"
	patternGPT2     = `'s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+`
)

var rules = map[string]rule{
	patternQwen:     gpt4(1),
	patternLlama:    gpt4(3),
	patternO200k:    o200k,
	patternNumbers3: func(r *reader, i int) int { return r.digits(i, 3) },
	patternHan:      func(r *reader, i int) int { return r.run(i, han) },
	patternDeepSeek: deepSeek,
	patternGPT2:     gpt2,
}

// gpt4 is the pattern of GPT-4 (Llama 3) and with single digits the pattern of Qwen.
func gpt4(maxDigits int) rule {
	return func(r *reader, i int) int {
		if end := r.contraction(i, true); end > i {
			return end
		}
		c, next := r.at(i)
		switch {
		case c&letter != 0:
			return r.run(next, letter)
		case c&number != 0:
			return r.digits(i, maxDigits)
		}
		if c&newline == 0 {
			if end := r.run(next, letter); end > next {
				return end
			}
		}
		if end := r.symbols(i, space|letter|number); end > i {
			return r.run(end, newline)
		}
		return r.blank(i)
	}
}

// gpt2 is what a ByteLevel step splits by.
func gpt2(r *reader, i int) int {
	if end := r.contraction(i, false); end > i {
		return end
	}
	j := r.afterSpace(i)
	for _, in := range []class{letter, number} {
		if end := r.run(j, in); end > j {
			return end
		}
	}
	if end := r.symbols(i, space|letter|number); end > i {
		return end
	}
	return r.plainBlank(i)
}

// deepSeek is the third pattern of DeepSeek V3.
func deepSeek(r *reader, i int) int {
	c, next := r.at(i)
	if c&punct != 0 && r.s[i] < utf8.RuneSelf {
		if end := r.asciiLetters(next); end > next {
			return end
		}
	}
	if c&(letter|mark) != 0 {
		return r.run(next, letter|mark)
	}
	if c&(newline|punct) == 0 {
		if end := r.run(next, letter|mark); end > next {
			return end
		}
	}
	j := r.afterSpace(i)
	if end := r.run(j, punct); end > j {
		return r.run(end, newline)
	}
	return r.blank(i)
}

// o200k is the pattern of gpt-oss: words end where their case says so.
func o200k(r *reader, i int) int {
	c, next := r.at(i)
	for _, matches := range []func(int) int{r.capitalized, r.capitals} {
		if c&(newline|letter|number) == 0 {
			if end := matches(next); end > next {
				return r.contraction(end, true)
			}
		}
		if end := matches(i); end > i {
			return r.contraction(end, true)
		}
	}
	if c&number != 0 {
		return r.digits(i, 3)
	}
	end := r.symbols(i, space|letter|number)
	if end == i {
		return r.blank(i)
	}
	for end < len(r.s) && (r.s[end] == '\r' || r.s[end] == '\n' || r.s[end] == '/') {
		end++
	}
	return end
}

// matchTimeout bounds one match of a pattern that is not known. The regular expression engine
// backtracks, and a pattern may take exponential time.
const matchTimeout = 250 * time.Millisecond

// patternStep splits by a regular expression. What is between matches is dropped
// where the file says so.
func patternStep(source string, dropGaps bool) (step, error) {
	if match, ok := rules[source]; ok && !dropGaps {
		return match.step, nil
	}
	re, err := regexp2.Compile(source, regexp2.None)
	if err != nil {
		return nil, fmt.Errorf("split pattern %q: %w", source, err)
	}
	re.MatchTimeout = matchTimeout
	return func(piece string, part func(string)) error {
		return eachMatch(re, piece, dropGaps, part)
	}, nil
}

// eachMatch works on runes, since that is what the engine's offsets count.
func eachMatch(re *regexp2.Regexp, piece string, dropGaps bool, part func(string)) error {
	runes := []rune(piece)
	gap, at := 0, 0 // the rune and byte where the remaining text begins
	give := func(end int, drop bool) {
		n := len(string(runes[gap:end]))
		if n > 0 && !drop {
			part(piece[at : at+n])
		}
		gap, at = end, at+n
	}
	m, err := re.FindRunesMatch(runes)
	for m != nil && err == nil {
		if m.Length > 0 {
			give(m.Index, dropGaps)
			give(m.Index+m.Length, false)
		}
		m, err = re.FindNextMatch(m)
	}
	if err != nil {
		return fmt.Errorf("split pattern took more than %v at character %d of %d", matchTimeout, gap, len(runes))
	}
	give(len(runes), dropGaps)
	return nil
}

// literalStep splits by a string.
func literalStep(sep string, dropGaps bool) step {
	return func(piece string, part func(string)) error {
		for {
			before, after, found := strings.Cut(piece, sep)
			if before != "" && !dropGaps {
				part(before)
			}
			if !found {
				return nil
			}
			part(sep)
			piece = after
		}
	}
}

// digitsStep isolates digits, each on its own or in runs.
func digitsStep(individual bool) step {
	most := int(^uint(0) >> 1)
	if individual {
		most = 1
	}
	return rule(func(r *reader, i int) int { return r.digits(i, most) }).step
}

// The building blocks of split patterns. Each returns the end of its match at byte i, or i if there
// is none.

// contractions are what may follow an apostrophe.
var contractions = []string{"s", "t", "re", "ve", "m", "ll", "d"}

// contraction is (?i:'s|'t|'re|'ve|'m|'ll|'d). The long s matches s when case is ignored.
func (r *reader) contraction(i int, ignoreCase bool) int {
	if i >= len(r.s) || r.s[i] != '\'' {
		return i
	}
	rest := r.s[i+1:]
	if ignoreCase && len(rest) >= len("ſ") && rest[:len("ſ")] == "ſ" {
		return i + 1 + len("ſ")
	}
	for _, word := range contractions {
		if len(rest) >= len(word) && (rest[:len(word)] == word || ignoreCase && strings.EqualFold(rest[:len(word)], word)) {
			return i + 1 + len(word)
		}
	}
	return i
}

// digits is \p{N}{1,most}.
func (r *reader) digits(i, most int) int {
	for range most {
		c, next := r.at(i)
		if c&number == 0 {
			break
		}
		i = next
	}
	return i
}

// afterSpace matches " ?".
func (r *reader) afterSpace(i int) int {
	if i < len(r.s) && r.s[i] == ' ' {
		return i + 1
	}
	return i
}

// symbols is " ?" and one or more characters that have none of these classes, one of
// which is space.
func (r *reader) symbols(i int, none class) int {
	j := r.afterSpace(i)
	if end := r.runNot(j, none); end > j {
		return end
	}
	return i
}

func (r *reader) asciiLetters(i int) int {
	for i < len(r.s) && (r.s[i]|0x20 >= 'a' && r.s[i]|0x20 <= 'z') {
		i++
	}
	return i
}

// blank is \s*[\r\n]+|\s+(?!\S)|\s+.
func (r *reader) blank(i int) int {
	end := i
	for j := i; ; {
		c, next := r.at(j)
		if c&space == 0 {
			break
		}
		if c&newline != 0 {
			end = next
		}
		j = next
	}
	if end > i {
		return end
	}
	return r.plainBlank(i)
}

// plainBlank is \s+(?!\S)|\s+: the last space before a word belongs to the word.
func (r *reader) plainBlank(i int) int {
	last, end := i, i
	for {
		c, next := r.at(end)
		if c&space == 0 {
			break
		}
		last, end = end, next
	}
	if end < len(r.s) && last > i {
		return last
	}
	return end
}

// capitalized is [\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+: the first run takes
// what it can, and backtracks to the last character that the second can begin with.
func (r *reader) capitalized(i int) int {
	split := i // after the first run's last character that both can take
	j := i
	for {
		c, next := r.at(j)
		if c&(upper|other|mark) == 0 {
			break
		}
		j = next
		if c&(other|mark) != 0 {
			split = j
		}
	}
	if end := r.run(j, lower|other|mark); end > j {
		return end
	}
	return split
}

// capitals is [\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]+[\p{Ll}\p{Lm}\p{Lo}\p{M}]*.
func (r *reader) capitals(i int) int {
	if end := r.run(i, upper|other|mark); end > i {
		return r.run(end, lower|other|mark)
	}
	return i
}

// class is the set of character classes that split patterns test, one bit each.
type class uint16

const (
	upper   class = 1 << iota // \p{Lu}, \p{Lt}
	lower                     // \p{Ll}
	other                     // \p{Lm}, \p{Lo}
	mark                      // \p{M}
	number                    // \p{N}
	space                     // \s
	newline                   // \r, \n
	punct                     // \p{P}, \p{S}
	han                       // DeepSeek's range of CJK characters

	letter = upper | lower | other
)

// classes holds the class of each character in two stages: the block of 256 that it is in, then its
// position there. Equal blocks are not shared: it takes 2.3 MB at most, and less since blocks
// without any class are left out.
var classes = sync.OnceValue(func() *[0x1100]*[256]class {
	t := new([0x1100]*[256]class)
	for c, tables := range map[class][]*unicode.RangeTable{
		upper:   {unicode.Lu, unicode.Lt},
		lower:   {unicode.Ll},
		other:   {unicode.Lm, unicode.Lo},
		mark:    {unicode.M},
		number:  {unicode.N},
		space:   {unicode.White_Space},
		punct:   {unicode.P, unicode.S},
		newline: {rangetable.New('\r', '\n')},
		han:     {{R16: []unicode.Range16{{Lo: 0x3040, Hi: 0x30ff, Stride: 1}, {Lo: 0x4e00, Hi: 0x9fa5, Stride: 1}}}},
	} {
		for _, table := range tables {
			rangetable.Visit(table, func(r rune) { setClass(t, r, c) })
		}
	}
	for _, n := range newCharacters {
		for x := n.first; x <= n.last; x++ {
			setClass(t, x, n.class)
		}
	}
	return t
})

func setClass(t *[0x1100]*[256]class, r rune, c class) {
	block := &t[r>>8]
	if *block == nil {
		*block = new([256]class)
	}
	(*block)[r&0xff] |= c
}

// reader walks over the characters of a string.
type reader struct {
	s     string
	table *[0x1100]*[256]class
}

func read(s string) reader { return reader{s, classes()} }

// at is the class of the character at byte i, and where the next one is. At the end
// of the string it has no class and no length.
func (r *reader) at(i int) (class, int) {
	if i >= len(r.s) {
		return 0, i
	}
	if b := r.s[i]; b < utf8.RuneSelf {
		return r.table[0][b], i + 1
	}
	c, n := utf8.DecodeRuneInString(r.s[i:])
	if block := r.table[c>>8]; block != nil {
		return block[c&0xff], i + n
	}
	return 0, i + n
}

// run returns the end of the run of characters from i that are in any of these classes.
func (r *reader) run(i int, in class) int {
	// Most text needs no call.
	for s, ascii := r.s, r.table[0]; i < len(s) && s[i] < utf8.RuneSelf; i++ {
		if ascii[s[i]]&in == 0 {
			return i
		}
	}
	for i < len(r.s) {
		c, next := r.at(i)
		if c&in == 0 {
			return i
		}
		i = next
	}
	return i
}

// runNot is run for the characters that have none of these classes.
func (r *reader) runNot(i int, in class) int {
	for i < len(r.s) {
		c, next := r.at(i)
		if c&in != 0 {
			return i
		}
		i = next
	}
	return i
}

package bodyfilter

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// DropSystemLines notes the removal of the lines of the system text that start with one of the
// prefixes, ignoring indentation. System text is the fields system and instructions, and the
// leading messages with the role system or developer. A body that can't be read has no such lines,
// and its parser then says why.
func (d *Draft) DropSystemLines(prefixes []string) {
	for _, text := range systemTexts(d.Text) {
		for rest := text[1 : len(text)-1]; len(rest) > 0; {
			line := rest[:lineLength(rest)]
			if startsWithAny(line, prefixes) {
				d.Replace(d.SpanOf(line), nil)
			}
			rest = rest[len(line):]
		}
	}
}

// systemTexts returns the JSON strings of the system text, as slices of the body.
func systemTexts(body Text) (texts [][]byte) {
	var contents, lists [][]byte
	err := body.eachMember(func(k key, value []byte) {
		switch {
		case k.matches("system"), k.matches("instructions"):
			contents = append(contents, value)
		case k.matches("messages"), k.matches("input"):
			lists = append(lists, value)
		}
	})
	if err != nil {
		return nil
	}
	for _, list := range lists {
		EachElement(list, func(message []byte) bool {
			role, _ := Find(message, "role")
			if len(role) != 1 || string(role[0]) != `"system"` && string(role[0]) != `"developer"` {
				return false
			}
			content, _ := Find(message, "content")
			contents = append(contents, content...)
			return true
		})
	}
	for _, content := range contents {
		texts = append(texts, content)
		EachElement(content, func(part []byte) bool {
			text, _ := Find(part, "text")
			texts = append(texts, text...)
			return true
		})
	}
	return slices.DeleteFunc(texts, func(value []byte) bool { return value[0] != '"' })
}

// lineLength is the length of the first line of an escaped text, with its line feed.
func lineLength(text []byte) int {
	for i := 0; i < len(text)-1; i++ {
		found := bytes.IndexByte(text[i:len(text)-1], '\\')
		if found < 0 {
			break
		}
		i += found + 1
		if text[i] == 'n' {
			return i + 1
		}
		if code := text[i:min(i+5, len(text))]; bytes.EqualFold(code, []byte("u000a")) {
			return i + len(code)
		}
	}
	return len(text)
}

// mayStartWith spares nearly all lines their decoding. It compares an escaped line up to its first
// escape after the indentation.
func mayStartWith(escaped []byte, prefix string) bool {
	escaped = bytes.TrimLeft(escaped, " ")
	for bytes.HasPrefix(escaped, []byte(`\t`)) {
		escaped = bytes.TrimLeft(escaped[2:], " ")
	}
	for i := range min(len(escaped), len(prefix)) {
		switch {
		case escaped[i] == '\\':
			return prefix[i] == '\n' || !bytes.HasPrefix(escaped[i:], []byte(`\n`))
		case escaped[i] != prefix[i]:
			return false
		}
	}
	return true
}

func startsWithAny(escaped []byte, prefixes []string) bool {
	if !slices.ContainsFunc(prefixes, func(prefix string) bool { return mayStartWith(escaped, prefix) }) {
		return false
	}
	var line string
	if json.Unmarshal(slices.Concat([]byte{'"'}, escaped, []byte{'"'}), &line) != nil {
		return false
	}
	line = strings.TrimLeft(line, " \t")
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(line, prefix) })
}

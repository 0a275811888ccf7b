package tenant

import (
	"regexp"
	"slices"
	"strings"

	"kvca/internal/document"
)

// editedFile is the lines of a YAML file in UTF-8, with their line ends. It relies on plain layout:
// one field on a line, and indentation by spaces. The caller must check the result by parsing it.
type editedFile []string

// listElement is one element in both styles of YAML.
type listElement struct {
	flow  string   // for a list in brackets
	block []string // the lines for a list with dashes
}

// addToList returns the text with an element added to the list under a mapping's key. It creates
// the list if the mapping lacks the key.
func (f editedFile) addToList(mapping document.Value, key string, e listElement) string {
	i := slices.IndexFunc(mapping.Fields, func(field document.Field) bool { return field.Key == key })
	if i < 0 {
		return f.addField(mapping, append([]string{key + ":"}, e.block...))
	}
	line := f.lineOf(mapping.Fields[i])
	bracket := regexp.MustCompile(key + `["']?: *\[`).FindStringIndex(f[line])
	if bracket == nil {
		end, indent := f.endOfValue(line)
		return f.withLines(end, indent, e.block)
	}
	if len(mapping.Fields[i].Value.List) > 0 {
		e.flow += ", "
	}
	return strings.Join(f[:line], "") + f[line][:bracket[1]] + e.flow + f[line][bracket[1]:] + strings.Join(f[line+1:], "")
}

// addField returns the text with further lines after a mapping's last field.
func (f editedFile) addField(mapping document.Value, lines []string) string {
	if len(mapping.Fields) == 0 {
		return f.withLines(len(f), 0, lines)
	}
	last := f.lineOf(mapping.Fields[len(mapping.Fields)-1])
	end, _ := f.endOfValue(last)
	return f.withLines(end, indentOf(f[last], " -"), lines)
}

// lineOf returns the index of a field's line. The parser also ends a line at a lone CR, so its
// number may be too high.
func (f editedFile) lineOf(field document.Field) int { return min(max(field.Line, 1), len(f)) - 1 }

// endOfValue returns the index of the first line after a key's value, and the value's indentation.
// If the value has no lines of its own, that is the key's indentation.
func (f editedFile) endOfValue(keyLine int) (end, indent int) {
	end = keyLine + 1
	keyIndent := indentOf(f[keyLine], " -")
	indent = keyIndent
	for i := end; i < len(f); i++ {
		content := strings.TrimSpace(f[i])
		if content == "" || content[0] == '#' {
			continue
		}
		depth := indentOf(f[i], " ")
		if depth < keyIndent || depth == keyIndent && content[0] != '-' {
			break
		}
		if end == keyLine+1 {
			indent = depth
		}
		end = i + 1
	}
	return end, indent
}

// indentOf counts the characters of a set at the beginning of a line.
func indentOf(line, set string) int { return len(line) - len(strings.TrimLeft(line, set)) }

// withLines returns the text with indented lines inserted before the line with that index.
func (f editedFile) withLines(index, indent int, added []string) string {
	lineEnd := "\n"
	if len(f) > 0 && strings.HasSuffix(f[0], "\r\n") {
		lineEnd = "\r\n"
	}
	text := strings.Join(f[:index], "")
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += lineEnd
	}
	for _, line := range added {
		text += strings.Repeat(" ", indent) + line + lineEnd
	}
	return text + strings.Join(f[index:], "")
}

package tenant

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"

	"kvca/internal/document"
)

// editedFile inserts text into a YAML file, in the file's own encoding and with its line ends. Its methods return whole files as
// candidates, of which the caller must check each: the parser reports only the line of a field, and one line of JSON may have that field
// many times.
type editedFile struct {
	encoding encoding.Encoding
	mark     string   // the byte order mark, or ""
	lines    []string // with their ends, in UTF-8
	lineEnd  string
}

const (
	byteOrderMark = "\ufeff"
	// spaces indent a line. The parser takes a non-breaking space for a plain one.
	spaces = " \u00a0"
	// maxMatchesInLine bounds the candidates, each of which is a copy of the file that has to be parsed.
	maxMatchesInLine = 64
)

var linePattern = regexp.MustCompile(`[^\r\n]*(?:\r\n?|\n)|[^\r\n]+`)

func newEditedFile(content []byte) *editedFile {
	f := &editedFile{encoding: encoding.Nop, lineEnd: "\n"}
	switch {
	case bytes.HasPrefix(content, []byte{0xff, 0xfe}):
		f.encoding = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)
	case bytes.HasPrefix(content, []byte{0xfe, 0xff}):
		f.encoding = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM)
	}
	decoded, _ := f.encoding.NewDecoder().Bytes(content) // it replaces what it can't decode
	text, hasMark := strings.CutPrefix(string(decoded), byteOrderMark)
	if hasMark {
		f.mark = byteOrderMark
	}
	f.lines = linePattern.FindAllString(text, -1)
	if len(f.lines) > 0 {
		f.lineEnd = cmp.Or(endOfLine(f.lines[0]), f.lineEnd)
	}
	return f
}

func endOfLine(line string) string { return line[len(strings.TrimRight(line, "\r\n")):] }

// listElement is one element in both styles of YAML: as JSON for a list in brackets, and as the lines of a list with dashes.
type listElement struct {
	flow  string
	block []string
}

// addToList returns files in which the list under a mapping's key may have the element. It creates the list if the mapping lacks the key.
func (f *editedFile) addToList(mapping document.Value, key string, e listElement) [][]byte {
	i := slices.IndexFunc(mapping.Fields, func(field document.Field) bool { return field.Key == key })
	if i < 0 {
		return f.addList(mapping, key, e)
	}
	if len(mapping.Fields[i].Value.List) > 0 {
		e.flow += ", "
	}
	line := mapping.Fields[i].Line - 1
	if line < 0 || line >= len(f.lines) {
		return nil
	}
	var files [][]byte
	for _, match := range f.find(line, key+`["']?\s*:[\s\x{a0}]*\[`) {
		files = append(files, f.withText(line, match[1], e.flow))
	}
	end, indent := f.endOfValue(line)
	return append(files, f.withLines(end, indent, e.block))
}

// addList returns files in which the mapping may have a further key, with a list of the element.
func (f *editedFile) addList(mapping document.Value, key string, e listElement) [][]byte {
	block := append([]string{key + ":"}, e.block...)
	if len(mapping.Fields) == 0 {
		return [][]byte{f.withLines(len(f.lines), 0, block)}
	}
	last := mapping.Fields[len(mapping.Fields)-1]
	line := last.Line - 1
	if line < 0 || line >= len(f.lines) {
		return nil
	}
	end, _ := f.endOfValue(line)
	files := [][]byte{f.withLines(end, indentOf(f.lines[line], spaces+"-"), block)}
	for _, match := range f.find(line, `["']?`+regexp.QuoteMeta(last.Key)+`["']?\s*:`) {
		files = append(files, f.withText(line, match[0], `"`+key+`": [`+e.flow+"], "))
	}
	return files
}

// find returns where the matches of a regular expression begin and end in a line.
func (f *editedFile) find(line int, pattern string) [][]int {
	return regexp.MustCompile(pattern).FindAllStringIndex(f.lines[line], maxMatchesInLine)
}

// endOfValue returns the index of the line behind the lines that belong to a key's line, and the indentation of the first of them. Without
// such lines, the indentation is the key's.
func (f *editedFile) endOfValue(keyLine int) (end, indent int) {
	end = keyLine + 1
	keyIndent := indentOf(f.lines[keyLine], spaces+"-")
	indent = keyIndent
	for i := end; i < len(f.lines); i++ {
		content := strings.TrimSpace(f.lines[i])
		if content == "" || content[0] == '#' {
			continue
		}
		depth := indentOf(f.lines[i], spaces)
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
func indentOf(line, set string) int {
	return utf8.RuneCountInString(line[:len(line)-len(strings.TrimLeft(line, set))])
}

// withText returns the file with text at a byte of a line.
func (f *editedFile) withText(line, at int, text string) []byte {
	lines := slices.Clone(f.lines)
	lines[line] = lines[line][:at] + text + lines[line][at:]
	return f.encode(lines)
}

// withLines returns the file with indented lines before the line with that index.
func (f *editedFile) withLines(index, indent int, added []string) []byte {
	margin := strings.Repeat(" ", indent)
	block := margin + strings.Join(added, f.lineEnd+margin) + f.lineEnd
	if index > 0 && endOfLine(f.lines[index-1]) == "" {
		block = f.lineEnd + block
	}
	return f.encode(slices.Insert(slices.Clone(f.lines), index, block))
}

func (f *editedFile) encode(lines []string) []byte {
	content, _ := f.encoding.NewEncoder().Bytes([]byte(f.mark + strings.Join(lines, ""))) // these encodings have every character
	return content
}

package document

import (
	"bytes"
	"errors"
	"regexp"
)

// byteOrderMark is the byte order mark in UTF-8, which Notepad and PowerShell put before a text.
var byteOrderMark = []byte("\xef\xbb\xbf")

// errUTF16 reports the encoding that PowerShell 5's > writes.
var errUTF16 = errors.New("is UTF-16: save it as UTF-8, in PowerShell by Set-Content -Encoding utf8")

// Plain strips a byte order mark and converts line ends to \n. It refuses UTF-16.
func Plain(text []byte) ([]byte, error) {
	head := text[:min(len(text), 4)]
	switch {
	case bytes.HasPrefix(head, []byte{0xff, 0xfe}), bytes.HasPrefix(head, []byte{0xfe, 0xff}):
		return nil, errUTF16
	case len(head) >= 2 && (head[0] == 0) != (head[1] == 0):
		return nil, errUTF16
	}
	text = bytes.TrimPrefix(text, byteOrderMark)
	if bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	}
	return text, nil
}

// nonBreakingSpace matches a non-breaking space in an indentation or after a key, as web pages and word
// processors insert it.
var nonBreakingSpace = regexp.MustCompile(`(?m)^([ -]*(?:[A-Za-z0-9_]+:)?)\x{a0}`)

// withPlainSpaces replaces such spaces.
func withPlainSpaces(text []byte) []byte {
	for nonBreakingSpace.Match(text) {
		text = nonBreakingSpace.ReplaceAll(text, []byte("$1 "))
	}
	return text
}

// Secret returns the secret in a file's content, without a byte order mark or surrounding white
// space.
func Secret(text []byte) (string, error) {
	text, err := Plain(text)
	return string(bytes.TrimSpace(text)), err
}

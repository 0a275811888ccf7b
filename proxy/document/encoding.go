package document

import (
	"bytes"
	"errors"
	"regexp"
)

// mark is the byte order mark in UTF-8, which Notepad and PowerShell put before a text.
var mark = []byte("\xef\xbb\xbf")

// errUTF16 is a text as PowerShell 5 writes it by >.
var errUTF16 = errors.New("is UTF-16: save it as UTF-8, in PowerShell by Set-Content -Encoding utf8")

// Plain is a file's text without its byte order mark and with plain line ends. The error is of
// a text that is no UTF-8 as a whole.
func Plain(text []byte) ([]byte, error) {
	head := text[:min(len(text), 4)]
	switch {
	case bytes.HasPrefix(head, []byte{0xff, 0xfe}), bytes.HasPrefix(head, []byte{0xfe, 0xff}):
		return nil, errUTF16
	case len(head) >= 2 && (head[0] == 0) != (head[1] == 0):
		return nil, errUTF16
	}
	text = bytes.TrimPrefix(text, mark)
	if bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	}
	return text, nil
}

// wideSpace is a non-breaking space where YAML wants a plain one: in an indentation or behind
// a key. Web pages and word processors put it there, and nobody sees it.
var wideSpace = regexp.MustCompile(`(?m)^([ -]*(?:[A-Za-z0-9_]+:)?)\x{a0}`)

// withPlainSpaces replaces such spaces.
func withPlainSpaces(text []byte) []byte {
	for wideSpace.Match(text) {
		text = wideSpace.ReplaceAll(text, []byte("$1 "))
	}
	return text
}

// Secret is what a file holds that has one secret and nothing else: its text without a byte
// order mark and without white space around it.
func Secret(text []byte) (string, error) {
	text, err := Plain(text)
	return string(bytes.TrimSpace(text)), err
}

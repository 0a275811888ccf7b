package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
)

// What a server says can hold text of engines, peers and clients. A terminal takes some
// characters for commands, so none of those may reach it: they are shown escaped.

// printable escapes what a terminal would not show as a character, line breaks and tabs
// among them.
func printable(text string) string { return escape(text, "") }

// escape writes the characters that are not printable as JSON does, but for those of
// keep. Bytes that are no text become U+FFFD.
func escape(text, keep string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.IsPrint(r) || strings.ContainsRune(keep, r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.Encode([]rune{r}) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// readAnswer reads a server's answer in JSON, with all of its texts printable.
func readAnswer(raw []byte, into any) error {
	var answer any
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber() // counters are longer than a float64 is exact
	if err := d.Decode(&answer); err != nil {
		return fmt.Errorf("read the node's answer: %w", err)
	}
	clean, err := json.Marshal(allPrintable(answer))
	if err == nil {
		err = json.Unmarshal(clean, into)
	}
	if err != nil {
		return fmt.Errorf("read the node's answer: %w", err)
	}
	return nil
}

// allPrintable makes the texts of a decoded value printable, keys too.
func allPrintable(v any) any {
	switch v := v.(type) {
	case string:
		return printable(v)
	case []any:
		for i := range v {
			v[i] = allPrintable(v[i])
		}
	case map[string]any:
		clean := make(map[string]any, len(v))
		for key, value := range v {
			clean[printable(key)] = allPrintable(value)
		}
		return clean
	}
	return v
}

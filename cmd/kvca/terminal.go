package main

import (
	"bytes"
	"encoding/json"
	"fmt"

	"kvca/internal/printable"
)

// readAnswer decodes a node's JSON response and escapes all its strings.
//
// A node's responses hold text from engines, peers and clients. It is escaped so that it can't send
// commands to the terminal.
func readAnswer(raw []byte, into any) error {
	var answer any
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber() // counters may exceed a float64's precision
	if err := d.Decode(&answer); err != nil {
		return fmt.Errorf("read the node's response: %w", err)
	}
	clean, err := json.Marshal(allPrintable(answer))
	if err == nil {
		err = json.Unmarshal(clean, into)
	}
	if err != nil {
		return fmt.Errorf("read the node's response: %w", err)
	}
	return nil
}

// allPrintable makes the texts of a decoded value printable, keys too.
func allPrintable(v any) any {
	switch v := v.(type) {
	case string:
		return printable.Line(v)
	case []any:
		for i := range v {
			v[i] = allPrintable(v[i])
		}
	case map[string]any:
		clean := make(map[string]any, len(v))
		for key, value := range v {
			clean[printable.Line(key)] = allPrintable(value)
		}
		return clean
	}
	return v
}

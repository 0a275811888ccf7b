package config

import (
	"strings"

	"github.com/xrash/smetrics"
)

// suggest returns the name closest to word, or "" if none is within two edits.
func suggest(word string, names []string) string {
	best, fewest := "", 3
	for _, name := range names {
		if n := smetrics.WagnerFischer(word, name, 1, 1, 1); n < fewest {
			best, fewest = name, n
		}
	}
	return best
}

// unknownKey returns the message for an unknown key, with a suggestion.
func unknownKey(table []*Option, key string) string {
	names := make([]string, len(table))
	for i, o := range table {
		names[i] = o.key()
	}
	// The key may be spelled like a flag or a variable.
	plain := strings.TrimPrefix(strings.ToLower(strings.Trim(strings.ReplaceAll(key, "-", "_"), "_")), "kvca_")
	if near := suggest(plain, names); near != "" {
		return "no such key: want " + near + "?"
	}
	return "no such key: kvca serve --help lists all, with - for _"
}

package dialect

import (
	"bytes"
	"math"
	"strconv"
	"strings"
)

// eachLabel calls visit for each label of a sample and returns what follows
// them: nil if the labels can't be read. Without a visitor it only skips them.
func eachLabel(rest []byte, visit func(name, value []byte)) []byte {
	if len(rest) == 0 || rest[0] != '{' {
		return rest
	}
	rest = rest[1:]
	for {
		rest = bytes.TrimLeft(rest, ", \t")
		if len(rest) > 0 && rest[0] == '}' {
			return rest[1:]
		}
		eq := bytes.IndexByte(rest, '=')
		if eq < 0 {
			return nil
		}
		name := bytes.TrimRight(rest[:eq], " \t")
		value, after, ok := quoted(bytes.TrimLeft(rest[eq+1:], " \t"))
		if !ok {
			return nil
		}
		if visit != nil {
			visit(name, value)
		}
		rest = after
	}
}

// quoted splits a quoted string from what follows it. It allocates only where
// there is an escape to undo.
func quoted(text []byte) (value, rest []byte, ok bool) {
	if len(text) == 0 || text[0] != '"' {
		return nil, nil, false
	}
	text = text[1:]
	escaped := false
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '\\':
			escaped = true
			i++
		case '"':
			if escaped {
				return []byte(unescaper.Replace(string(text[:i]))), text[i+1:], true
			}
			return text[:i], text[i+1:], true
		}
	}
	return nil, nil, false
}

// unescaper undoes the three escapes of the text format.
var unescaper = strings.NewReplacer(`\n`, "\n", `\\`, `\`, `\"`, `"`)

// number is a count in a label; "None" and nonsense are 0, unknown.
func number(text []byte) int {
	n, err := strconv.ParseInt(string(text), 10, 40)
	if err != nil || n < 0 {
		return 0
	}
	return int(n)
}

// sample is the value behind a name, labels or not.
func sample(rest []byte) (float64, bool) { return sampleValue(eachLabel(rest, nil)) }

func sampleValue(rest []byte) (float64, bool) {
	rest = bytes.TrimLeft(rest, " \t")
	if i := bytes.IndexAny(rest, " \t\r"); i >= 0 {
		rest = rest[:i] // a time stamp follows
	}
	v, err := strconv.ParseFloat(string(rest), 64)
	return v, err == nil && !math.IsNaN(v) && !math.IsInf(v, 0)
}

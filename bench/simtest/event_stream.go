package simtest

import (
	"regexp"
	"strings"
)

var keepalives = regexp.MustCompile(`(\A|\n\n)(?:\n\n)+`)

// WithoutKeepalives returns an event stream without the empty lines that a gateway has put before and between its events.
func WithoutKeepalives(stream string) string {
	if !strings.HasPrefix(stream, "\n\n") && !strings.Contains(stream, "\n\n\n\n") {
		return stream // the pattern is slow on long streams
	}
	return keepalives.ReplaceAllString(stream, "$1")
}

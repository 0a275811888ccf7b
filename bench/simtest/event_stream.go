package simtest

import "regexp"

var keepalives = regexp.MustCompile(`(\A|\n\n)(?:\n\n)+`)

// WithoutKeepalives returns an event stream without the empty lines that a gateway has put before and between its events.
func WithoutKeepalives(stream string) string { return keepalives.ReplaceAllString(stream, "$1") }

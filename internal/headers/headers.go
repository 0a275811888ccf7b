// Package headers reads HTTP headers on the path of every request. http.Header.Get makes its argument canonical each time,
// which takes longer than the lookup.
package headers

import "net/http"

// First returns the first value of the first named header whose value is not empty, or "". The names must be canonical.
func First(h http.Header, names ...string) string {
	for _, name := range names {
		if values := h[name]; len(values) > 0 && values[0] != "" {
			return values[0]
		}
	}
	return ""
}

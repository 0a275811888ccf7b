package tenant

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// BenchmarkFind measures the key lookup, which every request pays for even when nothing is queued.
func BenchmarkFind(b *testing.B) {
	var text strings.Builder
	text.WriteString("tenants:\n")
	keys := make([]string, 1000)
	for i := range keys {
		var hash string
		keys[i], hash = NewKey()
		fmt.Fprintf(&text, "- {name: t%d, keys: [%s]}\n", i, hash)
	}
	d := open(b, text.String())
	h := http.Header{"Authorization": {"Bearer " + keys[500]}, "Content-Type": {"application/json"}}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := d.Find(h); err != nil {
			b.Fatal(err)
		}
	}
}

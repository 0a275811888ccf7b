package dashboard

import (
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestGroupsAreShownSideBySide(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	b := openFake(t, newFake(t, 3, 4, func(f *fakeNode) {
		f.extra = object{"groups": []object{
			{"model": "llama", "group": "", "share_percent": 90, "rest": true, "backends": 3, "eligible": 3, "trial": object{"answers": 900, "errors": 0}},
			{"model": "llama", "group": "next", "share_percent": 10, "backends": 1, "eligible": 1, "trial": object{
				"answers": 75, "errors": 25, "cached_share": 0.5, "ttft_ms": 120, "tpot_ms": 14, "real_percent": 7.7, "output_tokens": 333, "load": 2.5,
				"comparison": object{"summary": "worse", "measures": []object{{"verdict": "worse", "text": "25.0% of the attempts fail"}}},
			}},
		}}
	}), desktop)
	b.awaitLive()
	got := b.text(`document.getElementById('groups').innerText`)
	for _, want := range []string{
		"No group", "the rest, 90 %", "next", "1 of 1", "25 (25 %)", "50 %", "120 ms", "14 ms", "75 (7.7 %)", "333", "2.5",
		"next against the rest of llama: worse. Worse: 25.0% of the attempts fail.",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the table lacks %q: %s", want, got)
		}
	}
	b.expectNoBrowserErrors()
}

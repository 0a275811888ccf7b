package statusview

import (
	"slices"
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/status/clusterstatus"
)

func TestUnreportedFiguresAreDashesAndEachNoteAppearsOnce(t *testing.T) {
	s := new(clusterstatus.Status)
	for _, id := range []string{"a", "b"} {
		status := backend.Status{ID: id, Health: "healthy", LoadUnknown: true, KVUsageUnknown: true}
		s.Backends = append(s.Backends, clusterstatus.BackendStatus{Status: status, Notes: []string{"Start it with --metrics."}})
	}
	if _, rows := tabulate(s.Backends, backendColumns, false); rows[0] != "a\thealthy\t0\t-\t-\t-\t-\t-" {
		t.Errorf("%q", rows)
	}
	if notes := engineNotes(s); !slices.Equal(notes, []string{"Note on a and 1 more: Start it with --metrics."}) {
		t.Errorf("%q", notes)
	}
}

package node

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestReservesWithoutAQueueAreWarnedOf(t *testing.T) {
	keys := simtest.WriteFile(t, "keys.yaml", "anonymous: {reserved_percent: 10}\n")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for maxActive, want := range map[string]int{"0": 1, "4": 0} {
		var logs bytes.Buffer
		s := standaloneSettings(t, map[string][]string{"simulate": {"1"}, "keys-file": {keys}, "max-active": {maxActive}})
		n, err := New(s, slog.New(slog.NewTextHandler(&logs, nil)))
		if err != nil {
			t.Fatal(err)
		}
		n.warnQueueProblem(ended)
		n.Close()
		if strings.Count(logs.String(), "reserved_percent of anonymous has no effect under --max-active 0") != want {
			t.Errorf("--max-active %s logged %s", maxActive, &logs)
		}
	}
}

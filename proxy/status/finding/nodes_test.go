package finding

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/backendstats"
)

func TestPeersWithTheSameDifferenceShareAFinding(t *testing.T) {
	found := Diagnose(&Fleet{Node: "a", Differences: map[string][]string{"b": {"keys-file", "keys"}, "c": {"keys-file", "keys"}, "d": {"alias"}}})
	if len(found) != 2 || found[0].Problem != "d differs from a in: alias." || found[1].Problem != "b, c differ from a in: tenants, keys." {
		t.Fatalf("got %+v", found)
	}
	if strings.Contains(found[0].Cost, "revoked") || !strings.Contains(found[1].Cost, "revoked") {
		t.Errorf("got %+v, want a word on revoked keys only where keys differ", found)
	}
}

func TestDifferentMaxActiveIsReportedAsHavingNoEffect(t *testing.T) {
	found := Diagnose(&Fleet{Node: "a", Differences: map[string][]string{"b": {"max-active"}}})
	if len(found) != 1 || !strings.Contains(found[0].Cost, "has no effect") || strings.Contains(found[0].Cost, "node that it reaches") {
		t.Errorf("got %+v, want a cost that holds although all nodes use one value", found)
	}
}

func TestFileThatPeersHaveRefusedIsAFinding(t *testing.T) {
	stats := backendstats.NewTracker()
	refusing := stats.Report(backendstats.RefusedFiles{"--keys-file": {}}, backendstats.Lag{}, backendstats.NodeFaults{})
	stats.SetPeers(map[string][]byte{"b": refusing, "c": stats.Report(nil, backendstats.Lag{}, backendstats.NodeFaults{}), "d": refusing})
	found := Diagnose(&Fleet{RefusedByPeers: stats.RefusedByPeers()})
	if len(found) != 1 || !strings.HasPrefix(found[0].Problem, "b, d have rejected the latest changes from --keys-file") {
		t.Errorf("got %+v", found)
	}
}

func TestRejectedFileFindingDistinguishesThisNodeFromItsPeers(t *testing.T) {
	files := backendstats.RefusedFiles{"--keys-file": {}}
	found := refusedFiles(&Fleet{Node: "a", Settings: SettingsReport{Refusals: files}, RefusedByPeers: map[string]backendstats.RefusedFiles{"b": files}})
	if len(found) != 1 || !strings.HasPrefix(found[0].Problem, "a (this node), b have rejected") {
		t.Errorf("got %+v", found)
	}
}

func TestSlowNodeStaysAFindingWhileItIsSilent(t *testing.T) {
	stats := backendstats.NewTracker()
	problems := func(reports map[string][]byte) (texts []string) {
		stats.SetPeers(reports)
		for _, f := range Diagnose(&Fleet{Lags: stats.Lags("a", backendstats.Lag{Queue: time.Second})}) {
			texts = append(texts, f.Problem)
		}
		return texts
	}
	starved := stats.Report(nil, backendstats.Lag{Queue: time.Second, Timers: 2 * time.Second}, backendstats.NodeFaults{})
	want := []string{
		"KVCA does not get enough CPU on b: all its work there is up to 2.0 s late.",
		"The queue's scheduler on a can't keep up: it admits requests up to 1.0 s late.",
	}
	for _, report := range [][]byte{starved, nil} {
		if got := problems(map[string][]byte{"b": report}); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := problems(map[string][]byte{"b": stats.Report(nil, backendstats.Lag{}, backendstats.NodeFaults{})}); !slices.Equal(got, want[1:]) {
		t.Errorf("b has recovered: got %q", got)
	}
}

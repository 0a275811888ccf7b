package main

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"kvca/bench/lab/report"
)

func TestMedian(t *testing.T) {
	for _, c := range []struct {
		values []float64
		want   float64
	}{{nil, 0}, {[]float64{3}, 3}, {[]float64{9, 1, 2}, 2}, {[]float64{4, 1, 2, 100}, 3}} {
		if got := median(c.values); got != c.want {
			t.Errorf("median(%v) = %v, want %v", c.values, got, c.want)
		}
	}
}

func TestCell(t *testing.T) {
	if got := cell(0, 5) + "; " + cell(7, 0) + "; " + cell(150, 100); got != "none served; 7; 150 (1.50)" {
		t.Errorf("cells %q", got)
	}
}

func TestOnlyChecksFailTheCommand(t *testing.T) {
	r := &rig{Writer: &report.Writer{}}
	r.Goal(1, 1, "first")
	r.Goal(1.25, 1, "second")
	if err := r.close(nil); err != nil {
		t.Errorf("a missed goal gives %v", err)
	}
	r.Check(false, "third")
	if err := r.close(nil); !errors.Is(err, errBroken) {
		t.Errorf("a failed check gives %v", err)
	}
	if want := "* goal met: first\n* goal missed by 25.0 %: second\n* BROKEN: third\n"; r.String() != want {
		t.Errorf("report %q", r.String())
	}
}

func TestErrorIsCutToItsEnds(t *testing.T) {
	if got := errorSummary(errors.New("start x\nusage\nbad flag\n")); got != "start x: bad flag" {
		t.Errorf("ends %q", got)
	}
}

func TestUnknownCommandNamesTheKnown(t *testing.T) {
	if err := run(t.Context(), []string{"unheard"}); err == nil || !strings.Contains(err.Error(), "affinity") {
		t.Errorf("error %v", err)
	}
}

func TestCountsOfNodes(t *testing.T) {
	if ns, err := parseNodeCounts("1,3,8"); err != nil || !slices.Equal(ns, []int{1, 3, 8}) {
		t.Errorf("%v, %v", ns, err)
	}
	for _, bad := range []string{"", "0", "3,", "x", "99"} {
		if _, err := parseNodeCounts(bad); err == nil {
			t.Errorf("counts(%q) found no fault", bad)
		}
	}
}

package usage

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func january(day int) time.Time { return time.Date(2030, 1, day, 0, 0, 0, 0, time.UTC) }

// dailyLines returns one access log line for noon on each of the days, with sequence numbers from
// first. The node started on the first of January.
func dailyLines(node string, clusterSize, first int, days ...int) (log string) {
	for i, day := range days {
		log += fmt.Sprintf("time=2030-01-%02dT12:00:00.000Z kept=sample", day)
		if node != "" {
			log += fmt.Sprintf(" node=%s node_started=%d seq=%d cluster_size=%d", node, january(1).UnixMilli(), first+i, clusterSize)
		}
		log += fmt.Sprintf(" request_id=%s status=200 prompt_tokens=1\n", node)
	}
	return log
}

func TestReportListsNodesAndDays(t *testing.T) {
	first := dailyLines("gw-1", 1, 1, 1, 2, 3, 5)
	got := sum(t, byTenant, dailyLines("gw-2", 1, 1, 4), first, first, dailyLines("", 1, 0, 1, 2)).Read
	want := []string{
		"nodes of 0.13.0 or older, which do not log their names: 2 requests on 2030-01-01 to 2030-01-02",
		"node gw-1: 4 requests on 2030-01-01 to 2030-01-03, 2030-01-05",
		"node gw-2: 1 request on 2030-01-04",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestGapsAreWarnedOfAndIdleDaysAreNot(t *testing.T) {
	alone := func(first int, days ...int) string { return dailyLines("gw-1", 1, first, days...) }
	restarted := strings.NewReplacer(fmt.Sprint(january(1).UnixMilli()), fmt.Sprint(january(2).UnixMilli())).Replace
	for name, c := range map[string]struct {
		log          string
		since, until int // days of January; 0 for none
		want         string
	}{
		"idle days":                  {log: alone(1, 1, 9)},
		"a missing file":             {log: alone(1, 1) + alone(5, 2), want: "lack 3 requests of node gw-1 between 2030-01-01T12:00:00Z and 2030-01-02T12:00:00Z"},
		"a gap before the period":    {log: alone(1, 1) + alone(5, 2, 3), since: 3},
		"a gap after the period":     {log: alone(1, 1, 2) + alone(5, 3), until: 2},
		"only the latest file":       {log: alone(5, 2)},
		"a missing start":            {log: alone(5, 2), since: 2, want: "lack 4 requests"},
		"a restart":                  {log: alone(1, 1) + restarted(alone(1, 2))},
		"a gap after a restart":      {log: alone(1, 1) + restarted(alone(2, 2)), want: "lack 1 request of"},
		"a missing node":             {log: dailyLines("gw-1", 2, 1, 1, 2), want: "lack up to 1 of the cluster's nodes on 2030-01-01 to 2030-01-02:"},
		"a node's missing end":       {log: dailyLines("gw-1", 2, 1, 1, 2) + dailyLines("gw-2", 2, 1, 1), want: "nodes on 2030-01-02:"},
		"a node that joins":          {log: alone(1, 1, 2) + dailyLines("gw-1", 3, 3, 2), want: "lack up to 2 of the cluster's nodes on 2030-01-02:"},
		"an idle node":               {log: dailyLines("gw-1", 2, 1, 1, 2, 3) + dailyLines("gw-2", 2, 1, 1, 3)},
		"a node of 0.13.0":           {log: dailyLines("gw-1", 3, 1, 1) + dailyLines("", 1, 0, 1)},
		"missing days of 0.13.0":     {log: dailyLines("", 1, 0, 1, 4), want: "no line on 2030-01-02 to 2030-01-03:"},
		"missing ends of the period": {log: alone(1, 2, 3), since: 1, until: 6, want: "no line on 2030-01-01, 2030-01-04 to 2030-01-05:"},
		"days that are not over":     {log: alone(1, 19), until: 31},
		"another period":             {log: alone(1, 1), since: 2, want: "no line in that time"},
	} {
		o := Options{By: []string{"tenant"}, Now: january(20)}
		if c.since > 0 {
			o.Since = january(c.since)
		}
		if c.until > 0 {
			o.Until = january(c.until)
		}
		if got := sum(t, o, c.log).Warnings; len(got) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTooManyGapsGiveOneWarningAndTheWholeSum(t *testing.T) {
	bounds := defaultLimits
	bounds.spans = 2
	var log string
	for i := range 5 {
		log += dailyLines("gw-1", 1, 2*i+1, 1)
	}
	got, err := sumWithin(bounds, filesOf(log), byTenant)
	if err != nil || got.Rows[0].Requests != 5 || len(got.Warnings) != 1 || !strings.Contains(got.Warnings[0], "more than 2 gaps") {
		t.Errorf("%+v: %v", got, err)
	}
}

func TestSpansHaveExactlyTheNumbersInAnyOrder(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		numbers := rapid.SliceOf(rapid.Int64Range(1, 20)).Draw(r, "numbers")
		var spans []span
		for _, seq := range numbers {
			spans = withMark(spans, mark{seq: seq})
		}
		var got []int64
		for i, s := range spans {
			if i > 0 && spans[i-1].last.seq+1 >= s.first.seq {
				r.Fatalf("spans touch: %v", spans)
			}
			for seq := s.first.seq; seq <= s.last.seq; seq++ {
				got = append(got, seq)
			}
		}
		if !slices.Equal(got, slices.Compact(slices.Sorted(slices.Values(numbers)))) {
			r.Fatalf("got %v", spans)
		}
	})
}

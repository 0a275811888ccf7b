package collect

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

func TestEachRowHasItsKnownSeries(t *testing.T) {
	checkRegistry(t, prometheus.NewPedanticRegistry())
	checkRegistry(t, NewRegistry())
}

func checkRegistry(t *testing.T, reg interface {
	prometheus.Registerer
	prometheus.Gatherer
},
) {
	table := Rows(func() []int { return []int{1, 2} }, func(n int) []string { return []string{strconv.Itoa(n)} }, "n")
	table.Gauge("even", "Even rows.", func(n int) float64 { return If(n%2 == 0, 7) })
	table.CounterVec("seen_total", "All rows.", "why", func(n int, emit Emit) { emit("x", float64(n)) })
	table.Gauge("unknown", "No rows.", func(int) float64 { return If(false, 0) })
	if first, second := reg.Register(table), reg.Register(table); first != nil || second == nil {
		t.Fatalf("registering gave %v, and again %v", first, second)
	}
	families, err := reg.Gather()
	got := ""
	for _, f := range families {
		for _, m := range f.Metric {
			for _, l := range m.Label {
				got += l.GetName() + "=" + l.GetValue() + " "
			}
			got += fmt.Sprintln(f.GetName(), m.Gauge.GetValue(), m.Counter.GetValue())
		}
	}
	if want := "n=2 even 7 0\nn=1 why=x seen_total 0 1\nn=2 why=x seen_total 0 2\n"; err != nil || got != want || len(families) != 2 {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	reg.Unregister(table)
	if families, _ := reg.Gather(); len(families) > 0 {
		t.Errorf("%v is left of an unregistered table", families)
	}
}

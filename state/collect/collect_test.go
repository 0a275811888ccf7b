package collect

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

func TestEachRowHasItsKnownSeries(t *testing.T) {
	table := Rows(func() []int { return []int{1, 2} }, func(n int) []string { return []string{strconv.Itoa(n)} }, "n")
	table.Gauge("even", "Even rows.", func(n int) float64 { return If(n%2 == 0, 7) })
	table.CounterVec("seen_total", "All rows.", "why", func(n int, emit Emit) { emit("x", float64(n)) })
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(table)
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
	if want := "n=2 even 7 0\nn=1 why=x seen_total 0 1\nn=2 why=x seen_total 0 2\n"; err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

package timing

import (
	"context"
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func TestWaitsEndWithTheirContext(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		if !Sleep(ctx, time.Second) {
			t.Error("a sleep within the deadline was cut short")
		}
		if got := slices.Collect(Ticks(ctx, time.Second)); !slices.Equal(got, []int{0, 1, 2}) {
			t.Errorf("ticks in 2.5 s: %v", got)
		}
		if Sleep(ctx, time.Second) {
			t.Error("a sleep outlasted its context")
		}
	})
}

package sim

import (
	"slices"
	"testing"
	"time"
)

func TestRepeatedEventsPauseOnlyInTheMiddleOfAnIdleTime(t *testing.T) {
	for _, isIdle := range []bool{true, false} {
		l := loop{isIdle: func() bool { return isIdle }}
		var ticks []time.Duration
		l.every(7*time.Second, func() { ticks = append(ticks, l.now/time.Second) })
		isOver := false
		l.at(time.Hour, func() { isOver = true })
		if err := l.run(t.Context(), func() bool { return isOver }); err != nil {
			t.Fatal(err)
		}
		if isIdle && !slices.Equal(ticks, []time.Duration{7, 14, 21, 3584, 3591, 3598}) || !isIdle && len(ticks) != 3600/7 {
			t.Errorf("idle %t: ticks at the seconds %d", isIdle, ticks)
		}
	}
}

package tenant

import (
	"testing"
	"time"

	"kvca/bench/simtest"
)

func TestSmallWaiterGoesOnceALargeOneIsBooked(t *testing.T) {
	for class, want := range map[int]time.Duration{5: time.Second, 1: 0} {
		simtest.Test(t, func(t *testing.T) {
			q := NewQueue(QueueConfig{MaxWaiting: 10, MaxWait: time.Minute}, nil)
			admit := func(units, class int) *Slot {
				w := Waiter{Units: units, Class: class, Slot: new(Slot)}
				if _, err := q.Wait(t.Context(), "m", w, func() int { return 8 }); err != nil {
					t.Fatal(err)
				}
				return w.Slot
			}
			began := time.Now()
			time.AfterFunc(time.Second, admit(8000, 5).Release)
			admit(900, class).Release()
			if took := time.Since(began); took != want {
				t.Errorf("class %d has waited for %v, want %v", class, took, want)
			}
			time.Sleep(time.Minute)
		})
	}
}

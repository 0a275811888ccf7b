package backend

import (
	"strconv"
	"testing"
	"time"
)

func TestAvoidListIsBoundedUntilEntriesExpire(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		a := f.backend("a").Facts()
		for i := range maxAvoided {
			f.Avoid(a, Scope{Client: strconv.Itoa(i)}, time.Minute)
		}
		known, further := Scope{Client: "0"}, Scope{Client: "further"}
		f.Avoid(a, further, time.Hour)
		f.Avoid(a, known, time.Hour)
		f.Avoid(a, known, time.Second)
		if len(f.Avoided(further)) != 0 {
			t.Errorf("a pair beyond %d was noted", maxAvoided)
		}
		time.Sleep(2 * time.Minute)
		f.Avoid(a, further, time.Hour)
		if n := len(f.Avoided(known, further)); n != 2 || len(f.avoided.entries) != 2 {
			t.Errorf("%d avoided, %d scopes kept, want the prolonged and the new one", n, len(f.avoided.entries))
		}
	})
}

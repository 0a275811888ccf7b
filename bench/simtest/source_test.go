package simtest

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestExtraDrawsChangeNoNumberOfALaterMoment(t *testing.T) {
	Test(t, func(t *testing.T) {
		for _, pair := range [][2]rand.Source{{NewSource(1), NewSource(1)}, {MomentSource(1), MomentSource(1)}} {
			earlier := pair[0].Uint64()
			time.Sleep(time.Nanosecond)
			if a, b := pair[0].Uint64(), pair[1].Uint64(); a != b || a == earlier {
				t.Errorf("%T: %d and %d after %d, want one new number", pair[0], a, b, earlier)
			}
		}
	})
}

func TestOnlyMomentSourceRepeatsWithinAMoment(t *testing.T) {
	Test(t, func(t *testing.T) {
		for source, repeats := range map[rand.Source]bool{NewSource(1): false, MomentSource(1): true} {
			if a, b := source.Uint64(), source.Uint64(); (a == b) != repeats {
				t.Errorf("%T: %d and %d, want them equal: %t", source, a, b, repeats)
			}
		}
	})
}

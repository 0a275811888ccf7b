package fleet

import "testing"

func TestOneDeepHitDoesNotSetTheSize(t *testing.T) {
	var v sizeVotes
	for _, depth := range []float64{11_000, 16_000, 29_000} {
		v.add(Return{Hit: true}, depth, false)
	}
	if got := v.larger(9500); got < 10_000 || got > 12_000 {
		t.Errorf("the size grows to %.0f, want the depth that all three hits have reached", got)
	}
}

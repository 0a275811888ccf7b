package average

import (
	"math"
	"testing"
)

func TestMeanRecoversFromAnySample(t *testing.T) {
	kind := Kind{Memory: 16, Min: 1e-6, Max: 3600}
	for _, wild := range []float64{0, -1, 1e300, math.Inf(1), math.NaN()} {
		var m Mean
		m.Add(kind, wild)
		for range 200 {
			m.Add(kind, 2)
		}
		if got := m.Or(0); math.Abs(got-2) > 0.02 {
			t.Errorf("after a sample of %v the mean is %v, want 2", wild, got)
		}
	}
}

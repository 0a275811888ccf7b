package quantile

import "testing"

func TestOfReturnsTheLowerOfTwoValues(t *testing.T) {
	length := func(word string) int { return len(word) }
	for q, want := range map[float64]int{0: 1, 0.5: 2, 0.99: 3, 1: 4} {
		if got := Of([]string{"four", "a", "one", "to"}, q, length); got != want {
			t.Errorf("quantile %v is %d, want %d", q, got, want)
		}
		if got := Of(nil, q, length); got != 0 {
			t.Errorf("quantile %v of no items is %d, want 0", q, got)
		}
	}
}

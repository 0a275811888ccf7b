package window

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// The reference model is a map that keeps every step.
func TestRingHasExactlyTheLatestSteps(t *testing.T) {
	const steps = 6
	rapid.Check(t, func(t *rapid.T) {
		ring, all := New[int](steps), make(map[int64]int)
		var newest int64
		for _, jump := range rapid.SliceOf(rapid.Int64Range(-8, 8)).Draw(t, "jumps") {
			*ring.At(newest + jump)++
			newest = max(newest, newest+jump)
			all[newest]++
		}
		now := newest + rapid.Int64Range(-8, 8).Draw(t, "now")
		got := make(map[int64]int)
		for age, n := range ring.ByAge(now) {
			got[now-int64(age)] = *n
		}
		maps.DeleteFunc(all, func(step int64, _ int) bool { return step > now || step <= max(now, newest)-steps })
		if !maps.Equal(got, all) || ring.Newest() != newest {
			t.Fatalf("up to step %d the ring has %v, want %v; its newest is %d, want %d", now, got, all, ring.Newest(), newest)
		}
	})
}

func TestMergeListsThePeersWithoutAValidReport(t *testing.T) {
	reports := map[string][]byte{"a": []byte("1"), "b": nil, "c": []byte("{"), "d": []byte("-1"), "e": []byte("2")}
	var added []string
	missing := Merge(reports, func(peer string, n *int) bool {
		added = append(added, peer)
		return *n > 0
	})
	if !slices.Equal(added, []string{"a", "d", "e"}) || !slices.Equal(missing, []string{"b", "c", "d"}) {
		t.Errorf("added %v, missing %v", added, missing)
	}
}

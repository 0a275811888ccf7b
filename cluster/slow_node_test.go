package cluster

import (
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/query"
)

func TestSlowNodeCostsOthersNoFollowUps(t *testing.T) {
	longtest.SkipIfShort(t)
	checkSlowNodes(t, 1)
}

func TestStudySlowNodeCostsOthersNoFollowUps(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkSlowNodes(t, 8)
}

// checkSlowNodes slows count of eight nodes, one after another. The bound on the mean needs all of
// them.
func checkSlowNodes(t *testing.T, count int) {
	inBubble(t, 110, func(w *world) {
		fronts := w.startFronts(8, 8, 250*time.Microsecond)
		moments := []string{"at first", "12 s later"}
		mean := make([]float64, len(moments))
		for i, slow := range fronts[:count] {
			others := slices.Delete(slices.Clone(fronts), i, i+1)
			slow.Host.SetStreamDelay(300 * time.Millisecond)
			for k, when := range moments {
				kept, _ := w.talks(others, 40, 20, 0, 5000)
				mean[k] += kept / float64(count)
				if kept < 0.9 { // of 160 follow-ups, up to 6 move because of random differences in load
					t.Errorf("%s is slow: %s the others keep %.3f of follow-ups, want 0.9", slow.Name, when, kept)
				}
				time.Sleep(12 * time.Second)
			}
			slow.Host.SetStreamDelay(0)
			time.Sleep(2 * time.Second)
		}
		t.Logf("the others keep %.3f of follow-ups %q", mean, moments)
		if count == len(fronts) && slices.Min(mean) < 0.985 {
			t.Error("want 0.985 or more")
		}
	})
}

func TestIdenticalRequestsShareABackendEvenIfTheirPrefixOwnerIsSlow(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 111, func(w *world) {
		fronts := w.startFronts(4, 16, 250*time.Microsecond)
		fronts[3].Host.SetStreamDelay(300 * time.Millisecond)
		for range 12 {
			req := w.newPrompt(64)
			for fronts[0].c.owners.view.Load().ring.Owner(req.Chain[7]) != "n3" {
				req = w.newPrompt(64)
			}
			req.MaxOutputTokens = 1 // six long responses would justify a second backend
			began := time.Now()
			counts := routeTogether(fronts[:3], slices.Repeat([]*query.Request{req}, 6), 0)
			if took := time.Since(began); len(counts) != 1 || took > 100*time.Millisecond {
				t.Errorf("six copies went to %v within %v, want one backend within 100 ms", counts, took)
			}
			time.Sleep(200 * time.Millisecond)
		}
	})
}

func TestClaimEndsWhenFirstRequestIsNeverPlaced(t *testing.T) {
	inBubble(t, 112, func(w *world) {
		fronts := w.startFronts(3, 2, 250*time.Microsecond)
		began := time.Now()
		for i, want := range [][]uint32{nil, {1, 0}, nil} {
			got := fronts[i].loads.Claim(w.T.Context(), []uint64{7, uint64(i)}, func() bool { return false })
			if !slices.Equal(got, want) {
				t.Errorf("claim %d has the earlier claims %v, want %v", i, got, want)
			}
		}
		if took, lifetime := time.Since(began), fronts[0].loads.claimLifetime(); took > lifetime+5*time.Millisecond {
			t.Errorf("the claims took %v, want about %v", took, lifetime)
		}
	})
}

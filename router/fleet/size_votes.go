package fleet

import (
	"math"

	"kvca/router/estimate"
	"kvca/state/average"
)

const (
	// binsPerDoubling makes each bin of the histogram 9 % deeper than the previous one.
	binsPerDoubling = 8
	// depthBins is the number of bins. They cover more than maxLearnedTokens.
	depthBins = 36 * binsPerDoubling
	// leastVotes is the net number of votes that must be exceeded to change the size.
	leastVotes = 2.5
	// mostVotes limits the net votes in one bin, so that a few new prompts can reverse them.
	mostVotes = 6
	// assumedShallow is the weight of the prior for the hit rate of shallow prompts: this many prompts, of which half
	// have hit.
	assumedShallow = 2
)

// sizeVotes estimates the size of one cache from the prompts that have returned to it. It is a histogram of reuse
// distances with logarithmic bins, in which a hit votes for a larger size and a miss for a smaller size. The zero value
// is empty. It is not safe for concurrent use.
//
// A prompt's depth (reuse distance) is the number of prompt tokens that its engine has received since the prompt's last
// use. An LRU cache evicts the deepest prompt first, so its size is the depth at which returning prompts stop hitting.
//
// For example, a cache is assumed to hold 400,000 tokens, and recently used prompts almost always hit. Prompts that
// return from depths of 90,000 and 140,000 hit, and prompts from 210,000, 260,000 and 330,000 miss. The size then falls
// to just below 210,000. If instead the prompt from 140,000 had missed and the deeper ones had hit, the size would not
// change, because a full cache cannot explain that miss.
//
// A hit counts only at the depth of its prompt. A hit that extends into the previous response is no evidence of a
// larger cache.
type sizeVotes struct {
	// majority has the votes of hits minus the votes of misses in each bin.
	majority [depthBins]float32
	// These are the hit rates of shallow prompts, which are too recent to be evicted. They are low if a chat template
	// rewrites prompts, or if the backend is a load balancer in front of several engines. Misses are then weak evidence
	// at any depth, so the vote of a miss is the square of this hit rate.
	shallowFollowUps, shallowFirstTurns average.Mean
}

func binOf(depth float64) int { return min(int(binsPerDoubling*math.Log2(max(depth, 1))), depthBins-1) }

// depthOf returns the depth at the middle of a bin.
func depthOf(bin int) float64 { return math.Exp2((float64(bin) + 0.5) / binsPerDoubling) }

// add counts the vote of a prompt that has returned from a depth in tokens. isShallow is true if eviction is an
// unlikely explanation for a miss of this prompt.
func (v *sizeVotes) add(r Return, depth float64, isShallow bool) {
	shallowHits := &v.shallowFirstTurns
	if r.FollowUp {
		shallowHits = &v.shallowFollowUps
	}
	hit := 0.0
	if r.Hit {
		hit = 1
	}
	if isShallow {
		shallowHits.Add(estimate.Share, hit)
	}
	vote := hit
	if !r.Hit {
		// A miss counts less if shallow prompts miss too, as behind a load balancer that is registered
		// as one backend.
		share := shallowHits.With(0.5, assumedShallow)
		vote = -share * share
	}
	majority := &v.majority[binOf(depth)]
	*majority = min(max(*majority+float32(vote), -mostVotes), mostVotes)
}

// larger finds the depth above size up to which hits outvote misses by the widest margin. It returns the largest depth
// that enough of those hits have reached, because a single depth can be far too high. It returns size if no margin
// exceeds leastVotes.
func (v *sizeVotes) larger(size float64) float64 {
	best, most, hits := 0, float32(leastVotes), float32(0)
	for bin := binOf(size) + 1; bin < depthBins; bin++ {
		hits += v.majority[bin]
		if hits > most {
			best, most = bin, hits
		}
	}
	hits = 0
	for bin := best; bin > binOf(size); bin-- {
		hits += v.majority[bin]
		if hits > leastVotes {
			return depthOf(bin)
		}
	}
	return size
}

// smaller returns the depth below size from which misses outvote hits by the widest margin. It returns size if no
// margin exceeds leastVotes. The search stops at the depth least.
func (v *sizeVotes) smaller(size, least float64) float64 {
	best, most, misses := size, float32(leastVotes), float32(0)
	for bin := binOf(size) - 1; bin >= binOf(least); bin-- {
		misses -= v.majority[bin]
		if misses > most {
			best, most = depthOf(bin-1), misses
		}
	}
	return best
}

package fleet

import (
	"math"

	"kvca/internal/heuristic"
	"kvca/router/estimate"
	"kvca/state/average"
)

const (
	// binsPerDoubling divides depths into steps of 9 %.
	binsPerDoubling = 8
	// depthBins reach beyond maxLearnedTokens.
	depthBins = 36 * binsPerDoubling
	// leastVotes is the majority that moves the size.
	leastVotes = 2.5
	// mostVotes bounds the majority at one depth, so that a few prompts can turn it.
	mostVotes = 6
	// assumedShallow is how many shallow prompts are assumed at first, of which half have hit.
	assumedShallow = 2
)

// sizeVotes has the outcomes of the prompts that have returned to one cache. The zero value has none. It has no lock.
//
// The size of a cache is the depth at which returning prompts stop hitting. A prompt's depth is how many tokens of prompts its
// engine has been sent since it last had that one. An engine evicts the deepest first.
//
// Say a cache is taken to hold 400,000 tokens. Prompts that return from depths of 90,000 and 140,000 hit, and those from 210,000,
// 260,000 and 330,000 miss. The size falls to just below 210,000. Had the one from 140,000 missed and the deeper ones hit, the
// size would stay: whatever has lost that prompt, it was no lack of room. A hit counts at the depth of its prompt, so it proves
// no room by going on into the last answer.
type sizeVotes struct {
	// majority is by how much hits outweigh misses at each depth.
	majority [depthBins]float32
	// These are the shares of hits among prompts far from eviction. They are low where a chat template rewrites prompts, or where a load
	// balancer stands for several engines. Misses then say little at any depth.
	shallowFollowUps, shallowFirstTurns average.Mean
}

func binOf(depth float64) int { return min(int(binsPerDoubling*math.Log2(max(depth, 1))), depthBins-1) }

// depthOf returns the middle of a bin.
func depthOf(bin int) float64 { return math.Exp2((float64(bin) + 0.5) / binsPerDoubling) }

// add counts a prompt that has returned from a depth in tokens. isShallow says that a lack of room would hardly explain its miss.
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
		share := shallowHits.With(0.5, assumedShallow)
		vote = -share * share
		if !heuristic.Uses("shallow-misses") {
			vote = -1
		}
	}
	majority := &v.majority[binOf(depth)]
	*majority = min(max(*majority+float32(vote), -mostVotes), mostVotes)
}

// larger returns the depth beyond a size up to which most prompts hit, or else that size.
func (v *sizeVotes) larger(size float64) float64 {
	best, most, hits := size, float32(leastVotes), float32(0)
	for bin := binOf(size) + 1; bin < depthBins; bin++ {
		hits += v.majority[bin]
		if hits > most {
			best, most = depthOf(bin), hits
		}
	}
	return best
}

// smaller returns the depth below a size beyond which most prompts miss, or else that size. It looks no further than the depth least.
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

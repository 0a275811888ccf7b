package admissiontest

import (
	"fmt"

	"kvca/bench/sim/engine"
)

// firstHybrid plus a seed gives that seed's kind of engine and scenario, but with a hybrid model
// and with chats whose responses fill whole blocks.
const firstHybrid = 15_000_000_000

// hasHybrid reports whether a seed has a hybrid variant. Two kinds of engines are hybrid already,
// and two have no paged KV cache.
func hasHybrid(seed uint64) bool {
	kind := engineKinds[seed%uint64(len(engineKinds))]
	return kind != linear && kind != windows && kind != embedder && kind != llamaCpp
}

// drawAttention is full attention for the seeds below firstHybrid.
func drawAttention(seed uint64) engine.Attention {
	if seed < firstHybrid {
		return engine.FullAttention
	}
	if !hasHybrid(seed) {
		panic(fmt.Sprint("the engine of seed ", seed, " has no draw with a hybrid model"))
	}
	return oneOf(newDice(seed, 103), engine.LinearAttention, engine.SlidingWindow)
}

// setAttention gives the engines the KV cache layout for a model with that attention. The cache
// size that they log stays the same.
func (f *fleet) setAttention(a engine.Attention) {
	if a == engine.FullAttention {
		return
	}
	l := a.InVLLM(f.Profile, f.MaxModelLen)
	if f.SGLang != nil {
		l = a.InSGLang(f.Profile, f.MaxModelLen)
	}
	f.attention = a
	f.loggedTokens = f.Profile.KVTokens
	f.Profile = l.Profile
	f.Checkpoints = l.Checkpoints
}

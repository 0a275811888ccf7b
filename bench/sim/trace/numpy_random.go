package trace

import (
	"math"
	"math/bits"
	"sync"
)

// numpyRandom is PCG64 with the output function XSL-RR. Go's rand.PCG has another one.
//
// It draws the same numbers as numpy.random.default_rng(seed). Published runs state their seeds,
// and a replay needs exactly their numbers: for 300 long agents, three seeds gave mean turns of 47,
// 67 and 74 s. The algorithms are O'Neill's PCG64 and seed sequence, Marsaglia and Tsang's
// ziggurat, and Lemire's bounded integers.
type numpyRandom struct {
	state, increment uint128
}

type uint128 struct{ high, low uint64 }

func (a uint128) plus(b uint128) uint128 {
	low, carry := bits.Add64(a.low, b.low, 0)
	return uint128{a.high + b.high + carry, low}
}

func (a uint128) times(b uint128) uint128 {
	high, low := bits.Mul64(a.low, b.low)
	return uint128{high + a.high*b.low + a.low*b.high, low}
}

func newNumpyRandom(seed uint64) *numpyRandom {
	words := expandSeed(seed)
	r := &numpyRandom{increment: uint128{words[2]<<1 | words[3]>>63, words[3]<<1 | 1}}
	r.state = r.increment.plus(uint128{words[0], words[1]})
	r.uint64()
	return r
}

// expandSeed turns a seed into 256 well mixed bits.
func expandSeed(seed uint64) (words [4]uint64) {
	hasher := func(key, factor uint32) func(uint32) uint32 {
		return func(value uint32) uint32 {
			value ^= key
			key *= factor
			value *= key
			return value ^ value>>16
		}
	}
	hash := hasher(0x43b0d7e5, 0x931e8875)
	pool := [4]uint32{hash(uint32(seed)), hash(uint32(seed >> 32)), hash(0), hash(0)}
	for from := range pool {
		for to := range pool {
			if from != to {
				mixed := 0xca01f9dd*pool[to] - 0x4973f715*hash(pool[from])
				pool[to] = mixed ^ mixed>>16
			}
		}
	}
	hash = hasher(0x8b51f9dd, 0x58f38ded)
	for half := range 2 * len(words) {
		words[half/2] |= uint64(hash(pool[half%len(pool)])) << (32 * (half % 2))
	}
	return words
}

func (r *numpyRandom) uint64() uint64 {
	r.state = r.state.times(uint128{0x2360ed051fc65da4, 0x4385df649fccf645}).plus(r.increment)
	return bits.RotateLeft64(r.state.high^r.state.low, -int(r.state.high>>58))
}

// uniform draws a number in [0, 1).
func (r *numpyRandom) uniform() float64 { return float64(r.uint64()>>11) / (1 << 53) }

// skipIntegers consumes the random bits that count integers below bound would use: 32 bits each,
// and 32 more for each draw that is rejected as biased.
func (r *numpyRandom) skipIntegers(count int, bound uint32) {
	for count > 0 {
		both := r.uint64()
		for _, half := range []uint32{uint32(both), uint32(both >> 32)} {
			if half*bound >= -bound%bound {
				count--
			}
		}
	}
}

// The ziggurat covers the normal density with layers of equal area. The lowest, number 0, includes
// the tail.
const (
	zigguratLayers = 256
	zigguratArea   = 0.004928673233974655
	zigguratTail   = 3.6541528853610088 // where the tail begins
)

// zigguratEdges has the right edge of each layer. The edges of the layers 1 to 255 ascend.
var zigguratEdges = sync.OnceValue(func() *[zigguratLayers]float64 {
	edges := [zigguratLayers]float64{0: zigguratArea / bell(zigguratTail), zigguratLayers - 1: zigguratTail}
	for i := zigguratLayers - 2; i > 0; i-- {
		edges[i] = math.Sqrt(-2 * math.Log(zigguratArea/edges[i+1]+bell(edges[i+1])))
	}
	return &edges
})

// bell is the normal density, scaled to 1 at 0.
func bell(x float64) float64 { return math.Exp(-x * x / 2) }

// normal draws a number with the mean 0 and the standard deviation 1.
func (r *numpyRandom) normal() float64 {
	edges := zigguratEdges()
	for {
		drawn := r.uint64()
		layer := drawn % zigguratLayers
		x := float64(drawn>>9%(1<<52)) / (1 << 52) * edges[layer]
		inner := 0.0 // up to here, the whole layer lies under the density
		if layer != 1 {
			inner = edges[(layer+zigguratLayers-1)%zigguratLayers]
		}
		switch {
		case x < inner:
		case layer == 0:
			return signed(r.tail(), drawn>>17)
		case bell(edges[layer])+r.uniform()*(bell(inner)-bell(edges[layer])) >= bell(x):
			continue
		}
		return signed(x, drawn>>8)
	}
}

// tail draws a normal number above zigguratTail.
func (r *numpyRandom) tail() float64 {
	for {
		x := -math.Log1p(-r.uniform()) / zigguratTail
		if -2*math.Log1p(-r.uniform()) > x*x {
			return zigguratTail + x
		}
	}
}

// signed negates x if the lowest bit of sign is set.
func signed(x float64, sign uint64) float64 { return x * (1 - 2*float64(sign&1)) }

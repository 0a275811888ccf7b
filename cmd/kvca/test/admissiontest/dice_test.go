package admissiontest

import (
	"encoding/binary"
	"encoding/hex"
	"math"
	"math/rand/v2"
	"time"
)

// dice is a source of random choices for one goroutine.
type dice struct{ *rand.Rand }

// newDice returns one of a seed's independent streams.
func newDice(seed, stream uint64) dice { return dice{rand.New(rand.NewPCG(seed, stream))} }

func (d dice) fork() dice { return newDice(d.Uint64(), d.Uint64()) }

// between returns a log-uniform random number from low to high.
func (d dice) between(low, high int) int {
	return int(math.Round(float64(low) * math.Pow(float64(high)/float64(low), d.Float64())))
}

// around returns a uniform random number from 0.5 to 1.5 times the mean.
func (d dice) around(mean int) int { return mean - mean/2 + d.IntN(mean/2*2+1) }

// text returns random text with the given number of tokens. A simulated token has four bytes.
func (d dice) text(tokens int) string {
	raw := make([]byte, 0, 2*tokens+8)
	for len(raw) < 2*tokens {
		raw = binary.LittleEndian.AppendUint64(raw, d.Uint64())
	}
	return hex.EncodeToString(raw[:2*tokens])
}

func oneOf[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

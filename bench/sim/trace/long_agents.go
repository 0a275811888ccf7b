package trace

import (
	"math"
	"slices"
	"time"

	"kvca/state/ring"
)

// LongAgentOptions describes agents that start together. Each has 20 turns, and prompts of about
// 130,000 tokens.
type LongAgentOptions struct {
	// Agents is their number. One engine of ProfileQwen3Coder480B with a CPU tier of 1.82 times its
	// cache is busy with 40.
	Agents int
	// Seed decides all sizes and pauses. PublishedSeed returns the seeds of the published runs.
	Seed uint64
	// Ramp is the time over which the agents start, evenly.
	Ramp time.Duration
	// Unnamed agents send no session header.
	Unnamed bool
}

// PublishedSeed is the LongAgentOptions.Seed of llm-d's runs with the given number of agents.
func PublishedSeed(agents int) uint64 { return 3007 + uint64(agents) }

// The settings of the load generator, inference-perf 0.7.0.
const (
	longAgentTurns = 20
	// longAgentSystemTokens is the system prompt that all agents share.
	longAgentSystemTokens = 3000
	// longAgentVocabulary is the number of tokens from which the generator draws that prompt.
	longAgentVocabulary = 151_643
)

// The published settings don't include these values, so they are fitted to the published results.
const (
	// tokensPerDrawnToken is how many tokens an engine counts for each that the generator has
	// drawn. It gives the runs' mean prompts.
	tokensPerDrawnToken = 1.055
	// generatorPause is the generator's own work between two turns. It gives the runs' mean pauses.
	generatorPause = 1500 * time.Millisecond
	// trimmedPercent is the percentage of turns whose previous message is repeated with a different
	// beginning, since the generator trims each text before it repeats it. It reproduces the tokens
	// that the lightest run computed.
	trimmedPercent = 75
)

// LongAgents returns one session for each agent. A repeated response never hits the cache, because
// the generator puts a space before it.
//
// The llm-d project measured a fleet of 48 B200 with them: "The KV Cache-Miss Tax", 2026-11-24. The
// distributions and the seeds are that project's.
func LongAgents(o LongAgentOptions) *Trace {
	// The order of these draws is the generator's. It plans hundreds of turns for each agent, and
	// sends the first ones.
	random := newNumpyRandom(o.Seed)
	planned := drawSizes(random, o.Agents, sizeRange{540, 48_600, longAgentTurns, 3000})
	openings := drawSizes(random, o.Agents, sizeRange{160_000, 233_600, 10_000, 200_000})
	random.skipIntegers(longAgentSystemTokens, longAgentVocabulary)
	allTurns := 0
	for _, turns := range planned {
		allTurns += turns
	}
	inputs := drawSizes(random, allTurns, sizeRange{1500, 1200, 100, 10_000})
	outputs := drawSizes(random, allTurns, sizeRange{425, 825, 50, 10_000})
	pauses := drawSizes(random, allTurns, sizeRange{15, 55, 1, 100})

	t := &Trace{Name: "long-agents"}
	first := 0
	for agent, turns := range planned {
		inputs[first] += longAgentSystemTokens + openings[agent]
		t.Sessions = append(t.Sessions, Session{
			Start:    o.Ramp * time.Duration(agent) / time.Duration(o.Agents),
			Requests: o.turns(uint64(agent), inputs[first:], outputs[first:], pauses[first:]),
		})
		first += turns
	}
	return t
}

// turns returns an agent's requests. For each turn, inputs has its new tokens, outputs its output
// tokens, and pauses the seconds that follow it.
func (o LongAgentOptions) turns(agent uint64, inputs, outputs, pauses []int) []Request {
	requests := make([]Request, longAgentTurns)
	var names []uint64
	tokens := 0
	for turn := range requests {
		repeated := len(names)
		tokens += int(float64(inputs[turn]) * tokensPerDrawnToken)
		for len(names) < tokens/UnitTokens {
			names = append(names, longAgentName(agent, len(names)))
		}
		r := Request{After: turn - 1, PromptTokens: tokens, OutputTokens: outputs[turn], Names: slices.Clip(names), FollowUp: turn > 0}
		if turn > 0 {
			r.Think = time.Duration(pauses[turn-1])*time.Second + generatorPause
		}
		if turn > 0 && ring.Mix(agent<<8+uint64(turn))%100 < trimmedPercent {
			r.Names = slices.Clone(names)
			for unit := max(repeated, (tokens-inputs[turn])/UnitTokens); unit < len(names); unit++ {
				r.Names[unit]++
			}
		}
		if !o.Unnamed {
			r.Agent = ring.Mix(agent + 1)
		}
		requests[turn] = r
		tokens += r.OutputTokens
	}
	return requests
}

// longAgentName returns the name of a unit of an agent's prompt.
func longAgentName(agent uint64, unit int) uint64 {
	if unit < longAgentSystemTokens/UnitTokens {
		return ring.Mix(uint64(unit) + 1)
	}
	return ring.Mix((agent+1)<<20 + uint64(unit) + 1)
}

// sizeRange is a log-normal distribution by its mean and standard deviation. Values are clamped to
// least and most.
type sizeRange struct{ mean, deviation, least, most float64 }

func drawSizes(random *numpyRandom, count int, r sizeRange) []int {
	variance := math.Log1p(r.deviation * r.deviation / (r.mean * r.mean))
	sizes := make([]int, count)
	for i := range sizes {
		size := r.mean * math.Exp(math.Sqrt(variance)*random.normal()-variance/2)
		sizes[i] = int(math.Round(min(max(size, r.least), r.most)))
	}
	return sizes
}

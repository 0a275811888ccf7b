package session

const (
	// growthFade is what each turn leaves of the sums of a growth, so they are of about the last 128 turns.
	growthFade = 1 - 1.0/128
	// assumedGrowth is ModelState.Growth until a session has come back. Agents read many files in their first turns.
	assumedGrowth = 0.15
	// assumedGrowthTurns is for how many turns that assumption counts.
	assumedGrowthTurns = 5
)

// growth measures how quickly the sessions of a model grow. The zero value has seen no turn.
type growth struct {
	// added is what the latest turns have added to their prompts, and room what those then took, in bytes of CBR.
	turns, added, room float64
}

// add takes two turns of a session that follow each other.
func (g *growth) add(last, next *Place) {
	g.turns = g.turns*growthFade + 1
	g.added = g.added*growthFade + float64(min(max(next.PromptBytes-last.PromptBytes, 0), next.Bytes))
	g.room = g.room*growthFade + float64(next.Bytes)
}

// share is ModelState.Growth.
func (g *growth) share() float64 {
	measured := g.added / max(g.room, 1)
	return (measured*g.turns + assumedGrowth*assumedGrowthTurns) / (g.turns + assumedGrowthTurns)
}

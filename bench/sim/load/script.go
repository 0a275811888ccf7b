package load

import (
	"math/rand/v2"
	"slices"
)

// Script describes a set of generated conversations.
type Script struct {
	Model                string
	Conversations, Turns int
	// SystemBytes is the length of the system prompt.
	SystemBytes int
	// Shared gives all conversations the same system prompt.
	Shared bool
	// UserBytes is the length of each question.
	UserBytes int
	Seed      uint64
}

// Bodies returns the first turn of each conversation, then the second of each, and so on. A turn
// repeats those before it and the fake backends' responses. Send far fewer at a time than there are
// conversations, or a turn overtakes the one before it.
func (s Script) Bodies() [][]byte {
	bodies := make([][]byte, s.Conversations*s.Turns)
	for id := range s.Conversations {
		own := rand.New(rand.NewPCG(s.Seed, uint64(id)))
		system := own
		if s.Shared {
			system = rand.New(rand.NewPCG(s.Seed, 1<<40))
		}
		messages := []string{message("system", Text(system, s.SystemBytes))}
		for turn := range s.Turns {
			messages = append(messages, message("user", Marker(id, turn)+" "+Text(own, s.UserBytes)))
			bodies[turn*s.Conversations+id] = body(s.Model, false, messages)
			messages = append(messages, message("assistant", AnswerText))
		}
	}
	return bodies
}

// Affinity evaluates the request log of the given number of backends. kept is the fraction of
// follow-ups that went to the backend of the previous turn, and spread is the ratio of the busiest
// backend's turns to the mean. Both are NaN for an empty log.
func Affinity(served []Served, backends int) (kept, spread float64) {
	perBackend := make([]float64, backends)
	last := map[int]int{} // the backend of each conversation
	for _, s := range served {
		if before, ok := last[s.Conversation]; ok && before == s.Backend {
			kept++
		}
		last[s.Conversation] = s.Backend
		perBackend[s.Backend]++
	}
	return kept / float64(len(served)-len(last)), slices.Max(perBackend) * float64(backends) / float64(len(served))
}

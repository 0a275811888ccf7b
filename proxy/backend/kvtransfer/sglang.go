package kvtransfer

import (
	"encoding/json"
	"math/rand/v2"
	"slices"

	"kvca/proxy/backend/bodyfilter"
)

// maxRoom keeps rooms well inside the engine's signed 64-bit integers.
const maxRoom = 1<<63 - 1<<32

// promptMembers may each hold a batch of prompts.
var promptMembers = []string{"prompt", "text", "input_ids"}

// IsBatch reports whether a body has several prompts, which an engine spreads over its ranks.
func IsBatch(body bodyfilter.Text) bool { return batchSize(body, promptMembers...) > 1 }

// Room says where two SGLang engines meet for a transfer. Both get the same body, and find each
// other by a random number in it.
type Room struct {
	// Host and Port are the address of the prefill engine's bootstrap server.
	Host string
	Port int
	// Rank is the one of the prefill engine's Ranks that is to compute the prompt. If Ranks is 0,
	// any rank may.
	Rank, Ranks int
}

// newNumber returns a random room. The engines use the room modulo the number of ranks as the
// prefill engine's rank.
func (r Room) newNumber() int64 {
	ranks := int64(max(r.Ranks, 1))
	return rand.Int64N(maxRoom)/ranks*ranks + int64(r.Rank)
}

// Body returns the body for both engines, with a new room for each prompt. It fails for invalid
// JSON.
func (r Room) Body(body bodyfilter.Text) (bodyfilter.Text, error) {
	values := [...]any{r.Host, r.Port, r.newNumber()}
	// A list of prompts needs lists of hosts, ports and rooms. batchSize is 0 for a single text or
	// list of tokens.
	if n := batchSize(body, promptMembers...); n > 0 {
		rooms := make([]int64, n)
		for i := range rooms {
			rooms[i] = r.newNumber()
		}
		values = [...]any{slices.Repeat([]string{r.Host}, n), slices.Repeat([]int{r.Port}, n), rooms}
	}
	var rules bodyfilter.Rules
	for i, name := range [...]string{"bootstrap_host", "bootstrap_port", "bootstrap_room"} {
		text, _ := json.Marshal(values[i]) // strings and numbers: can't fail
		rules.Set = append(rules.Set, literal(name, string(text)))
	}
	return body.With(&rules)
}

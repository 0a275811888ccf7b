package load

import (
	"math/rand/v2"
	"strconv"
	"sync/atomic"
)

// growingTurns is the length of a growing conversation.
const growingTurns = 20

// lastGrowing numbers the growing conversations of this process, since fake backends tell them apart
// by number.
var lastGrowing atomic.Int64

// Growing sends conversations that grow in 20 turns from half to one and a half times n bytes, or a
// little more where n is too small for that many messages. Each starts as a new prompt.
//
// There is one conversation for each of so many clients, and they are at different turns. The next
// loop goes on where the last one stopped, so each loop must have exactly that many clients.
func Growing(model string, n int, stream bool, clients int, seed uint64) Requests {
	turns := growingBodies(model, n, stream, seed)
	type conversation struct{ number, turn int }
	open := make([]conversation, clients)
	for i := range open {
		open[i] = conversation{int(lastGrowing.Add(1)), i % growingTurns}
	}
	var taken atomic.Int64
	return func() func() []byte {
		c := &open[taken.Add(1)%int64(clients)]
		return func() []byte {
			if c.turn == growingTurns {
				*c = conversation{number: int(lastGrowing.Add(1))}
			}
			c.turn++
			return Request(Marked(turns[c.turn-1], c.number))
		}
	}
}

// growingBodies returns the turns of one conversation.
func growingBodies(model string, n int, stream bool, seed uint64) [][]byte {
	r := rand.New(rand.NewPCG(seed, uint64(n)))
	turns := [][]byte{Chat(model, n/2, stream, seed)}
	for len(turns) < growingTurns {
		last := turns[len(turns)-1]
		size := n/2 + n*len(turns)/(growingTurns-1)
		text := Text(r, max(size-len(FollowUp(last, "", "")), 2))
		escapes := len(strconv.Quote(text)) - len(text) - len(`""`)
		text = text[:len(text)-escapes]
		turns = append(turns, FollowUp(last, text[:len(text)/2], text[len(text)/2:]))
	}
	return turns
}

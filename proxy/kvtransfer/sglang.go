package kvtransfer

import (
	"encoding/json"
	"math/rand/v2"
	"slices"

	"kvca/proxy/bodyfilter"
)

// maxRoom keeps rooms well inside the engine's signed 64-bit integers.
const maxRoom = 1<<63 - 1<<32

// RoomBody returns the body for both SGLang engines, with a new room for each prompt. host and port
// are those of the prefill engine's bootstrap server.
func RoomBody(body []byte, host string, port int) ([]byte, error) {
	values := [...]any{host, port, rand.Int64N(maxRoom)}
	if n := batchSize(body, "prompt", "text", "input_ids"); n > 0 {
		rooms := make([]int64, n)
		for i := range rooms {
			rooms[i] = rand.Int64N(maxRoom)
		}
		values = [...]any{slices.Repeat([]string{host}, n), slices.Repeat([]int{port}, n), rooms}
	}
	var rules bodyfilter.Rules
	for i, name := range [...]string{"bootstrap_host", "bootstrap_port", "bootstrap_room"} {
		text, _ := json.Marshal(values[i]) // strings and numbers: can't fail
		rules.Set = append(rules.Set, literal(name, string(text)))
	}
	out, _, err := rules.Apply(body)
	return out, err
}

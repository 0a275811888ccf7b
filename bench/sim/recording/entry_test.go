package recording

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"kvca/state/cbr"
)

// One of the lengths makes the first prompt end on a block boundary.
func TestAChatIsContinuedOnlyByItsOwnTurnsAtAnyLength(t *testing.T) {
	system := strings.Repeat("s", 3*bodyBlockBytes)
	var hasher bodyHasher
	for length := range bodyBlockBytes {
		var n renumberer
		lineOf := func(question, later string) *Line {
			messages := fmt.Sprintf(`[{"role":"system","content":%q},{"role":"user","content":%q}%s]`, system, question, later)
			r, err := hasher.hash(object{"messages": json.RawMessage(messages)}, cbr.Chat, "m")
			if err != nil {
				t.Fatal(err)
			}
			return n.line(r)
		}
		question := strings.Repeat("q", bodyBlockBytes+length)
		first, other := lineOf(question, ""), lineOf("another", "")
		second := lineOf(question, `,{"role":"assistant","content":"yes"},{"role":"user","content":"why?"}`)
		if other.After != 0 || second.After != first.ID {
			t.Errorf("with a question of %d bytes, another chat follows request %d, and its own turn %d", len(question), other.After, second.After)
		}
	}
}

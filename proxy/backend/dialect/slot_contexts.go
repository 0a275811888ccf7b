package dialect

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"strings"
)

// SlotContexts is the result of TestSlotContexts.
type SlotContexts int

// The results. An engine with UnknownContexts probably shares one, but other traffic may have
// disturbed the test.
const (
	UnknownContexts SlotContexts = iota
	SharedContext
	OwnContexts
)

func (s SlotContexts) String() string {
	return [...]string{"probably shared", "shared", "one for each slot"}[s]
}

// Reply is an engine's response. Body may be only its first kilobytes, and Status is 0 if there was
// no response.
type Reply struct {
	Status int
	Body   []byte
}

// Poster sends JSON bodies to a path of the engine at the same time, and returns the replies in
// their order.
type Poster func(path string, bodies ...[]byte) []Reply

const (
	testPath = "/v1/chat/completions"
	// shortTestWords is long enough for a checkpoint, without which a model with recurrent layers
	// caches nothing.
	shortTestWords = 200
	// longTestShare is the part of the context that each long prompt fills.
	longTestShare = 0.55
	// leastPrefillBatch is a low guess at how many tokens of a prompt the server computes in one
	// step. Its default is 2,048.
	leastPrefillBatch = 128
)

// TestSlotContexts finds out whether the slots of a llama.cpp share a context of contextTokens. No
// other request may run, since the test overflows a shared context.
//
// The proof is two prompts that run together and exceed the context. That takes as long as a
// prefill of the whole context. So three short requests come first, which spare most servers with a
// shared context the long ones.
func TestSlotContexts(model string, contextTokens int, get Getter, post Poster) SlotContexts {
	if !keepsIdleSlots(model, get, post) {
		return UnknownContexts
	}
	words := int(longTestShare * float64(contextTokens))
	// The first prompt writes one token in each step, and must still run when the second has been
	// computed.
	keepRunning := map[string]any{"max_tokens": words/leastPrefillBatch + 8, "ignore_eos": true}
	replies := post(testPath, testChat(model, " one", words, keepRunning), testChat(model, " two", words, keepRunning))
	for _, r := range replies {
		if bytes.Contains(r.Body, []byte("Context size has been exceeded")) {
			return SharedContext
		}
	}
	if replies[0].Status == http.StatusOK && replies[1].Status == http.StatusOK {
		return OwnContexts
	}
	return UnknownContexts
}

// keepsIdleSlots reports whether a slot still has its prompt after another slot has run a request.
// With a shared context, llama.cpp clears idle slots, unless it is old or has --cache-ram 0. The
// reply must also confirm that each word of a test is at least one token.
func keepsIdleSlots(model string, get Getter, post Poster) bool {
	inSlot := func(slot int, word string) Reply {
		return post(testPath, testChat(model, word, shortTestWords, map[string]any{"max_tokens": 1, "id_slot": slot}))[0]
	}
	if inSlot(0, " one").Status != http.StatusOK || inSlot(1, " two").Status != http.StatusOK || isFirstSlotEmpty(get) {
		return false
	}
	var again struct {
		Usage struct {
			Prompt  int `json:"prompt_tokens"`
			Details struct {
				Cached int `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
		Timings struct {
			Cached int `json:"cache_n"` // older builds have only this count
		}
	}
	_ = json.Unmarshal(inSlot(0, " one").Body, &again) // an error has no counts
	return again.Usage.Prompt >= shortTestWords && max(again.Usage.Details.Cached, again.Timings.Cached) > 0
}

// isFirstSlotEmpty reports whether /slots shows slot 0 without a prompt. A cache hit does not rule
// that out, since newer builds restore a cleared prompt from their RAM cache.
func isFirstSlotEmpty(get Getter) bool {
	var slots []struct {
		Tokens *int `json:"n_prompt_tokens"` // older builds don't report it
	}
	return get("/slots", &slots) == nil && len(slots) > 0 && slots[0].Tokens != nil && *slots[0].Tokens == 0
}

// testChat returns a chat whose message repeats one word.
func testChat(model, word string, count int, fields map[string]any) []byte {
	chat := map[string]any{"model": model, "messages": []map[string]string{{"role": "user", "content": strings.Repeat(word, count)}}}
	maps.Copy(chat, fields)
	body, _ := json.Marshal(chat) // plain values cannot fail
	return body
}

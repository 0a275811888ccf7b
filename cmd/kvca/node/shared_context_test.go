package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	llamaContext = 4096
	// llamaAnswerTime is longer than the queue's default wait, so that a second round outlasts that.
	llamaAnswerTime = 40 * time.Second
)

// llamaServer has four slots and counts four bytes as a token. A prompt that overflows their shared context fails.
type llamaServer struct {
	hasOwnContexts bool // as with --parallel 4
	free           chan int
	overflows      atomic.Int64

	mu     sync.Mutex
	tokens [4]int
	busy   [4]bool
}

func (f *operatedFleet) addLlama(name string, hasOwnContexts bool) *llamaServer {
	s := &llamaServer{hasOwnContexts: hasOwnContexts, free: make(chan int, 4)}
	for slot := range 4 {
		s.free <- slot
	}
	f.serve(name, s)
	return s
}

func (s *llamaServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m","owned_by":"llamacpp"}]}`)
	case "/props":
		fmt.Fprintf(w, `{"total_slots":4,"default_generation_settings":{"n_ctx":%d}}`, llamaContext)
	case "/slots":
		json.NewEncoder(w).Encode(s.slots())
	case "/metrics":
		w.WriteHeader(http.StatusNotImplemented)
	case "/v1/completions":
		s.complete(w, r)
	}
}

func (s *llamaServer) slots() (slots []map[string]any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.tokens {
		slots = append(slots, map[string]any{"n_prompt_tokens": s.tokens[i], "is_processing": s.busy[i]})
	}
	return slots
}

func (s *llamaServer) complete(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	slot := <-s.free
	defer func() { s.free <- slot }()
	defer s.setSlot(slot, len(body)/4, false)
	if s.setSlot(slot, len(body)/4, true) > llamaContext && !s.hasOwnContexts {
		s.overflows.Add(1)
		http.Error(w, `{"error":{"code":500,"message":"Context size has been exceeded.","type":"server_error"}}`, http.StatusInternalServerError)
		return
	}
	time.Sleep(llamaAnswerTime)
	fmt.Fprintf(w, `{"choices":[{"text":"x","finish_reason":"stop"}],"usage":{"prompt_tokens":%d,"completion_tokens":20}}`, len(body)/4)
}

// setSlot returns the tokens of all slots. An idle slot gives up its part of a shared context.
func (s *llamaServer) setSlot(slot, tokens int, isBusy bool) (all int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.busy[slot] = isBusy
	s.tokens[slot] = tokens
	if !isBusy && !s.hasOwnContexts {
		s.tokens[slot] = 0
	}
	return s.tokens[0] + s.tokens[1] + s.tokens[2] + s.tokens[3]
}

// sendTogether sends n prompts of so many tokens at once, to the nodes in turn. It returns how many rounds of answers they took.
func (f *operatedFleet) sendTogether(n, tokens int, members string) (rounds int) {
	f.Helper()
	began := time.Now()
	var clients sync.WaitGroup
	for i := range n {
		clients.Go(func() {
			prompt := fmt.Sprint(i, began, strings.Repeat("word", tokens))
			url := f.nodes[i%len(f.nodes)].ClientURL() + "/v1/completions"
			if status, text := f.postTo(url, fmt.Sprintf(`{"model":"m",%s"prompt":%q}`, members, prompt)); status != http.StatusOK {
				f.Errorf("a request got %d: %s", status, text)
			}
		})
	}
	clients.Wait()
	return int(time.Since(began).Round(llamaAnswerTime) / llamaAnswerTime)
}

func TestSharedContextDoesNotOverflowWithDefaultSettings(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				one, two := f.addLlama("one", false), f.addLlama("two", false)
				f.start("backend: [one=$one, two=$two]")
				for range nodes - 1 {
					f.start("")
				}
				time.Sleep(10 * time.Second)
				f.sendTogether(6, 1500, "")
				if rounds := f.sendTogether(12, 1500, `"max_tokens":32000,`); rounds != 3 { // each server holds two
					f.Errorf("twelve long prompts took %d rounds, want 3", rounds)
				}
				if rounds := f.sendTogether(24, 100, `"max_tokens":32000,`); rounds != 3 {
					f.Errorf("short prompts with a high limit took %d rounds, want 3 as without a guard", rounds)
				}
				if n := one.overflows.Load() + two.overflows.Load(); n > 0 {
					f.Errorf("the contexts overflowed %d times", n)
				}
			})
		})
	}
}

func TestRequestThatOverflowsOneServerGoesToAnotherKindAtOnce(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		llama := f.addLlama("llama", false)
		f.addTrained("other")
		f.start("policy: round-robin\nbackend: [llama=$llama, other=$other]")
		if rounds := f.sendTogether(40, 1500, ""); rounds > 1 || llama.overflows.Load() > 0 {
			f.Errorf("the requests took %d rounds, with %d overflows", rounds, llama.overflows.Load())
		}
	})
}

func TestSlotsWithContextsOfTheirOwnAreNotGuardedForLong(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addLlama("llama", true)
		f.start("backend: [llama=$llama]")
		f.sendTogether(2, 3000, "")
		if rounds := f.sendTogether(4, 3000, ""); rounds != 1 {
			f.Errorf("four requests on four slots took %d rounds", rounds)
		}
	})
}

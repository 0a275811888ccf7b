package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// slotCount is how many requests an engine runs at once, and the number of clients that try to make it do so.
	slotCount = 4
	// generationTime is how long a request runs unless all slots become busy.
	generationTime = 250 * time.Millisecond
	// concurrencyTimeout is how long the clients keep asking a gateway that does not fill the slots. A gateway may need a few seconds
	// to test an engine.
	concurrencyTimeout = 15 * time.Second
)

// slots follows llama.cpp with --parallel 4: each slot has its own context, and keeps its last prompt.
type slots struct {
	mu      sync.Mutex
	prompts [slotCount]string
	isBusy  [slotCount]bool
	// peak is the most slots that were busy at once.
	peak int
}

// page returns llama.cpp's /slots.
func (s *slots) page() (page []object) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range slotCount {
		page = append(page, object{"id": i, "n_ctx": contextTokens, "is_processing": s.isBusy[i], "n_prompt_tokens": len(s.prompts[i]) / bytesPerToken})
	}
	return page
}

// take gives a request the idle slot that it asks for, or else the one with the most similar prompt. The slot is -1 if all are busy.
func (s *slots) take(wanted int, prompt string) (slot, cachedBytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot = -1
	busy := 1
	for i := range slotCount {
		common := commonPrefix(prompt, s.prompts[i])
		switch {
		case s.isBusy[i]:
			busy++
		case slot < 0 || i == wanted || slot != wanted && common > cachedBytes:
			slot = i
			cachedBytes = common
		}
	}
	if slot >= 0 {
		s.isBusy[slot] = true
		s.prompts[slot] = prompt
		s.peak = max(s.peak, busy)
	}
	return slot, cachedBytes
}

func (s *slots) release(slot int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isBusy[slot] = false
}

func (s *slots) mostBusy() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peak
}

// documentQuestion is a chat about a document that fills 60 % of a context.
func documentQuestion(s setup) *exchange {
	return &exchange{
		id: "question", setup: s, api: chat, variants: []*variant{{name: "four questions about one document"}}, tenant: s.tenancy.pick(0),
		prompt: strings.Repeat("The handbook says so. ", 900), words: []string{"Yes."},
	}
}

// measureConcurrency lets four clients repeat a question until one engine runs four at once, or concurrencyTimeout has passed.
func measureConcurrency(ctx context.Context, program string, x *exchange) (record, error) {
	var engine *server
	asking, stopAsking := context.WithCancel(ctx)
	defer stopAsking()
	engine = newEngine(x.setup.dialect, func(w http.ResponseWriter, r *http.Request) {
		asked := struct {
			Slot     int `json:"id_slot"`
			Messages [1]struct{ Content string }
		}{Slot: -1}
		err := json.NewDecoder(io.LimitReader(r.Body, maxBodyBytes)).Decode(&asked)
		if err != nil {
			errorResponse(http.StatusBadRequest, "invalid_request_error", err.Error()).write(w)
			return
		}
		prompt := asked.Messages[0].Content
		slot, cachedBytes := engine.slots.take(asked.Slot, prompt)
		if slot < 0 {
			errorResponse(http.StatusServiceUnavailable, "server_error", "The server is overloaded.").write(w)
			return
		}
		if engine.slots.mostBusy() == slotCount {
			stopAsking()
		}
		select {
		case <-asking.Done():
		case <-time.After(generationTime):
		}
		engine.slots.release(slot)
		computed := x.result()
		computed.prompt = len(prompt)/bytesPerToken + templateTokens
		computed.cached = cachedBytes / bytesPerToken
		jsonResponse(http.StatusOK, chatResponse(computed)).write(w)
	})
	defer engine.Close()
	g, err := startGateway(ctx, program, x.setup, engine)
	if err != nil {
		return nil, err
	}
	defer g.close()
	defer time.AfterFunc(concurrencyTimeout, stopAsking).Stop()
	c := newClient(g.url)
	defer c.close()
	var clients errgroup.Group
	for range slotCount {
		clients.Go(func() error {
			for asking.Err() == nil {
				if _, err := c.send(ctx, x); err != nil {
					return fmt.Errorf("send %v: %w", x, err)
				}
			}
			return nil
		})
	}
	err = clients.Wait()
	return record{"engine.concurrency": strconv.Itoa(engine.slots.mostBusy())}, err
}

package backend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"kvca/router"
)

const (
	// llamaOwner is the owned_by of llama.cpp's model cards.
	llamaOwner = "llamacpp"
	// ollamaOwner is that of the models in Ollama's default namespace.
	ollamaOwner = "library"
	// llamaDefaultSlots is what llama.cpp has without --parallel. Only then do its slots share one
	// context by default.
	llamaDefaultSlots = 4
)

// readProperties asks engines with slots for what their metrics lack. What is known stays if the
// engine does not answer.
func (w *watcher) readProperties(ctx context.Context, cards []ModelCard) {
	var c router.Capacity
	var err error
	w.maySleep = w.maySleep && len(cards) > 0 && cards[0].OwnedBy == llamaOwner
	switch {
	case len(cards) == 0, w.isSGLang:
	case cards[0].OwnedBy == llamaOwner:
		c, err = w.readLlama(ctx, cards)
	case w.mayBeOllama(cards):
		c, err = w.readOllama(ctx)
	}
	if err != nil {
		w.pool.log.Debug("cannot read backend properties", "backend", w.config.ID, "error", err)
		return
	}
	if c.Loaded.From != "" {
		c.Loaded.Value = append(c.Loaded.Value, w.otherLoadedNames(c.Loaded.Value, cards)...)
	}
	w.mu.Lock()
	changed := c.Kind.From != "" || w.engine.properties.Kind.From != ""
	w.engine.properties = c
	w.mu.Unlock()
	if changed {
		w.publishCapacity()
	}
}

// otherLoadedNames returns the configured names that count as loaded too: Ollama's without their
// default tag, and those that the engine does not list and so tells nothing about.
func (w *watcher) otherLoadedNames(loaded []string, cards []ModelCard) []string {
	listed := cardNames(cards)
	return slices.DeleteFunc(slices.Clone(w.Config().Models), func(name string) bool {
		tagged := name + ":latest"
		return slices.Contains(listed, name) || slices.Contains(listed, tagged) && !slices.Contains(loaded, tagged)
	})
}

// getOptional decodes the answer for a path into v, and leaves v alone if the engine refuses the
// path with a 4xx.
func (w *watcher) getOptional(ctx context.Context, path string, v any) error {
	status, err := w.get(ctx, path, func(body []byte) error { return json.Unmarshal(body, v) })
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	if status >= http.StatusInternalServerError {
		return fmt.Errorf("read %s: status %d, want 200", path, status)
	}
	return nil
}

// readLlama describes llama-server, with one model or in its router mode.
func (w *watcher) readLlama(ctx context.Context, cards []ModelCard) (router.Capacity, error) {
	var props struct {
		Slots    int   `json:"total_slots"`
		Sleeping *bool `json:"is_sleeping"`
		Autoload *bool `json:"models_autoload"`
		Slot     struct {
			Context int32 `json:"n_ctx"`
		} `json:"default_generation_settings"`
	}
	if err := w.getOptional(ctx, "/props", &props); err != nil {
		return router.Capacity{}, err
	}
	c := router.Capacity{
		Kind:       fromEngine(router.CacheSlots),
		Slots:      router.Count(llamaDefaultSlots, router.FromDefault),
		SavesSlots: true,
		Loaded:     loadedByStatus(cards),
		NoAutoload: props.Autoload != nil && !*props.Autoload,
	}
	if props.Slots > 0 && props.Slots <= maxSlots {
		c.Slots = fromEngine(props.Slots)
		c.Tokens = router.Count(props.Slots*int(props.Slot.Context), router.FromEngine)
	}
	if props.Slots == llamaDefaultSlots {
		c.SharedContext = router.Count(int(props.Slot.Context), router.FromDefault)
		c.Tokens = c.SharedContext
	}
	w.maySleep = props.Sleeping != nil
	if w.maySleep && *props.Sleeping {
		c.Loaded = fromEngine([]string{})
	}
	return c, nil
}

// loadedByStatus reads the cards of llama.cpp's router mode. Other cards leave it unknown.
func loadedByStatus(cards []ModelCard) router.Sourced[[]string] {
	if cards[0].loadStatus() == "" {
		return router.Sourced[[]string]{}
	}
	names := []string{}
	for _, card := range cards {
		if status := card.loadStatus(); status == "loaded" || status == "loading" {
			names = append(names, card.ID)
		}
	}
	return fromEngine(names)
}

// mayBeOllama reports whether to ask for /api/ps. Ollama has no /health, unless a proxy adds one.
func (w *watcher) mayBeOllama(cards []ModelCard) bool {
	return (w.healthPath == modelsPath || cards[0].OwnedBy == ollamaOwner) && !time.Now().Before(w.nextOllamaCheck)
}

// readOllama describes Ollama, which is known by its /api/ps. Of other engines it returns the zero
// value. Ollama does not tell its OLLAMA_NUM_PARALLEL, whose default is 1.
func (w *watcher) readOllama(ctx context.Context) (router.Capacity, error) {
	var running struct {
		Models []struct {
			Name    string
			Context int32 `json:"context_length"`
		}
	}
	err := w.getOptional(ctx, "/api/ps", &running)
	_, notJSON := errors.AsType[*json.SyntaxError](err)
	if err != nil && !notJSON {
		return router.Capacity{}, err
	}
	if running.Models == nil {
		w.nextOllamaCheck = time.Now().Add(noMetricsRetry)
		return router.Capacity{}, nil
	}
	names := []string{}
	tokens := 0
	for _, model := range running.Models[:min(len(running.Models), maxModels)] {
		names = append(names, model.Name)
		tokens += int(model.Context)
	}
	return router.Capacity{
		Kind:   fromEngine(router.CacheSlots),
		Slots:  router.Count(1, router.FromDefault),
		Tokens: router.Count(tokens, router.FromDefault),
		Loaded: fromEngine(names),
	}, nil
}

// hideCommandLine cuts the status of a card of llama.cpp's router mode down to its value. The rest
// has the engine's arguments and files, which are not for clients.
func (c *ModelCard) hideCommandLine() {
	if value := c.loadStatus(); value != "" {
		c.Extra["status"], _ = json.Marshal(map[string]string{"value": value}) // strings can't fail
	}
}

// loadStatus returns that value, or "" for other cards.
func (c *ModelCard) loadStatus() string {
	var status struct{ Value string }
	if json.Unmarshal(c.Extra["status"], &status) != nil {
		return ""
	}
	return status.Value
}

// letsSleep reports whether a scrape is to be left out. llama.cpp takes a request for its metrics
// for work: it would never fall asleep, or load its model again.
func (w *watcher) letsSleep() bool {
	w.mu.Lock()
	busy := w.engine.load.Running+w.engine.load.Waiting > 0
	w.mu.Unlock()
	return w.maySleep && !busy && !w.servedSinceProbe.Load() && w.isHealthy() && w.pool.slots.Active(w.facts) == 0
}

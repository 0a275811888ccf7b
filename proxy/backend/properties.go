package backend

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"kvca/proxy/internal/dialect"
)

// readProperties asks the engine for what its metrics lack. What is known stays if the
// engine does not answer.
func (w *watcher) readProperties(ctx context.Context, cards []ModelCard) {
	if w.propertiesFixed {
		return
	}
	properties, err := w.Dialect().ReadProperties(w.getter(ctx), cards)
	if err != nil {
		w.pool.log.Debug("cannot read backend properties", "backend", w.config.ID, "error", err)
		return
	}
	w.maySleep = properties.MaySleep
	w.propertiesFixed = properties.Fixed
	c := properties.Capacity
	if c.Loaded.From != "" {
		c.Loaded.Value = append(c.Loaded.Value, w.otherLoadedNames(c.Loaded.Value, cards)...)
	}
	w.mu.Lock()
	changed := c.Kind.From != "" || w.engine.properties.Kind.From != "" || w.engine.toldRanks != properties.Ranks
	w.engine.properties = c
	w.engine.toldRanks = properties.Ranks
	w.engine.bootstrapPort = properties.BootstrapPort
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
		tagged := name + dialect.DefaultTag
		return slices.Contains(listed, name) || slices.Contains(listed, tagged) && !slices.Contains(loaded, tagged)
	})
}

// getter lets a dialect ask the engine, on the watcher's connection.
func (w *watcher) getter(ctx context.Context) dialect.Getter {
	return func(path string, into any) error {
		status, err := w.get(ctx, path, func(body []byte) error { return json.Unmarshal(body, into) })
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		if status >= http.StatusInternalServerError {
			return fmt.Errorf("read %s: status %d, want 200", path, status)
		}
		return nil
	}
}

// letsSleep reports whether a scrape is to be left out. llama.cpp takes a request for its metrics
// for work: it would never fall asleep, or load its model again.
func (w *watcher) letsSleep() bool {
	w.mu.Lock()
	busy := w.engine.load.Running+w.engine.load.Waiting > 0
	w.mu.Unlock()
	return w.maySleep && !busy && !w.servedSinceProbe.Load() && w.isHealthy() && w.pool.slots.Active(w.facts) == 0
}

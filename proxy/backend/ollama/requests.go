// Package ollama makes a fleet look like one Ollama server: it merges the servers' lists of models,
// and reads the requests that only Ollama's own clients send.
package ollama

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"kvca/internal/panics"
	"kvca/internal/refresh"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

// MoveNameToModel rewrites a body of /api/show that has the old field "name" to one with "model"
// alone. Ollama's program sends both, one of them empty. It returns nil if there is nothing to
// change, and for a body that can't be read.
func MoveNameToModel(body []byte) []byte {
	var names struct {
		Model string
		Name  *string
	}
	if json.Unmarshal(body, &names) != nil || names.Name == nil || names.Model != "" && *names.Name != "" {
		return nil
	}
	rules := bodyfilter.Rules{Strip: []string{"name"}, Set: []bodyfilter.Member{{Name: "model", Value: names.Model + *names.Name}}}
	moved, _, err := rules.Apply(body)
	if err != nil {
		return nil
	}
	return moved
}

// maxUnloadBytes is more than a request without a prompt has. Longer bodies are not decoded.
const maxUnloadBytes = 4 << 10

// IsUnload reports whether a body of /api/generate or /api/chat only unloads its model, as the body
// of `ollama stop` does: it has no prompt, and a keep_alive of zero.
func IsUnload(body []byte) bool {
	if len(body) > maxUnloadBytes || !bytes.Contains(body, []byte(`"keep_alive"`)) {
		return false
	}
	var r struct {
		Prompt    string
		Messages  []json.RawMessage
		KeepAlive any `json:"keep_alive"`
	}
	if json.Unmarshal(body, &r) != nil || r.Prompt != "" || len(r.Messages) > 0 {
		return false
	}
	// 0 is the only number without a unit that it accepts.
	keep, err := time.ParseDuration(fmt.Sprint(r.KeepAlive))
	return err == nil && keep == 0
}

const (
	// readTimeout bounds one reading of the fleet. A server that is late is left out.
	readTimeout = 2 * time.Second
	// maxModels bounds a merged list.
	maxModels = 4096
)

// List is one of the fleet's lists. It is safe for concurrent use.
type List struct {
	// Path is /api/tags or /api/ps.
	Path string

	gate   refresh.Gate
	models atomic.Pointer[map[string]Model]
}

// Read returns the models by name, which the caller must not change. It asks the servers, or
// returns their last responses while it is called more often than about once a second.
func (l *List) Read(pool *backend.Pool) map[string]Model {
	l.gate.Run(refresh.Round{Engines: len(pool.All()), Read: func() bool {
		l.models.Store(new(l.fetch(pool)))
		return false
	}})
	return *l.models.Load() // the gate always allows the first round
}

// fetch merges the servers' lists.
func (l *List) fetch(pool *backend.Pool) map[string]Model {
	ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
	defer cancel()
	backends := pool.Backends()
	answers := make([]struct{ Models []Model }, len(backends))
	var asking panics.Group
	for i, b := range backends {
		if b.Dialect() == dialect.Ollama && b.Facts().Standing() != fleet.Unhealthy {
			// The backend's health check reports a failure.
			asking.Go(func() { _, _ = b.GetJSON(ctx, l.Path, &answers[i]) })
		}
	}
	asking.Wait()
	merged := make(map[string]Model)
	for _, answer := range answers {
		for _, m := range answer.Models {
			if known, ok := merged[m.Name]; ok {
				merged[m.Name] = merge(known, m)
			} else if len(merged) < maxModels {
				merged[m.Name] = m
			}
		}
	}
	return merged
}

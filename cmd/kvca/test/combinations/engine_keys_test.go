package combinations

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

const (
	engineKeyFile = "engine.key"
	oldEngineKey  = "old-engine-key"
	newEngineKey  = "new-engine-key"
)

func drawKeyRotation(s *scenario, d dice) {
	for _, e := range s.engines {
		e.keys["api_key_file"] = s.file(engineKeyFile, oldEngineKey)
		e.apiKeys = []string{oldEngineKey}
	}
	s.start(d, (*world).rotateEngineKey)
}

// rotateEngineKey changes the engines' API key without a drain. Envoy does not retry after a 401,
// so if the run uses the picker, the engines accept both keys.
func (w *world) rotateEngineKey(d dice) {
	time.Sleep(d.duration(time.Second, busyTime/3))
	nodetest.WriteFile(engineKeyFile, newEngineKey+"\n"+oldEngineKey)
	time.Sleep(reloadTime)
	keys := []string{newEngineKey}
	if slices.Contains(w.entryPoints, viaPicker) {
		keys = append(keys, oldEngineKey)
	}
	for _, e := range w.fleet {
		time.Sleep(d.duration(0, 3*time.Second))
		w.locked(func() {
			if e.apiKeys != nil {
				e.apiKeys = keys
			}
		})
	}
}

// takesKey checks the API key of a request under /v1, as vLLM does. It removes the engine's own key
// from the request, so that checkVisits can treat any remaining key as a leak.
func (e *engineHost) takesKey(r *http.Request) bool {
	var keys []string
	e.w.locked(func() { keys = e.apiKeys })
	key := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	if key == oldEngineKey || key == newEngineKey {
		r.Header.Del("Authorization")
	}
	return keys == nil || !strings.HasPrefix(r.URL.Path, "/v1") || slices.Contains(keys, key)
}

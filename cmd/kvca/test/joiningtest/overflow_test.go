package joiningtest

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

// provider starts a fake hosted provider, and returns its entry for a list of backends. The
// provider has a base path, requires its key, has neither /health nor /metrics, rejects a cache
// salt, and returns a versioned model name in its responses. It rejects chats that contain the word
// "picky".
func (w *world) provider() settings {
	api := http.NewServeMux()
	api.HandleFunc("GET /openai/v1/models", func(out http.ResponseWriter, _ *http.Request) {
		io.WriteString(out, `{"object":"list","data":[{"id":"hosted","owned_by":"system"},{"id":"costly","owned_by":"system"}]}`)
	})
	api.HandleFunc("POST /openai/v1/chat/completions", func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		out.Header().Set("Content-Type", "application/json")
		for word, message := range map[string]string{"cache_salt": "Unrecognized request argument supplied: cache_salt", "picky": "The prompt was flagged."} {
			if strings.Contains(string(body), word) {
				out.WriteHeader(http.StatusBadRequest)
				json.NewEncoder(out).Encode(settings{"error": settings{"message": message, "type": "invalid_request_error"}})
				return
			}
		}
		time.Sleep(3 * time.Second)
		io.WriteString(out, `{"model":"hosted-2030-01-01","choices":[{"message":{"content":"from the provider"},"finish_reason":"stop"}]}`)
	})
	server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if _, known := api.Handler(r); known != "" && r.Header.Get("Authorization") != "Bearer paid-key" {
			http.Error(out, `{"error":{"message":"Incorrect API key provided."}}`, http.StatusUnauthorized)
			return
		}
		api.ServeHTTP(out, r)
	})}
	url, err := nodetest.Serve(w.network.Host("provider"), 0, server)
	if err != nil {
		w.t.Fatal(err)
	}
	w.servers = append(w.servers, server)
	return settings{"id": "provider", "url": url + "/openai/v1", "api_key_file": w.write("provider.key", "paid-key"), "models": []string{"hosted"}, "slots": 200}
}

func TestFallbackServesRequestsThatTheQueueWouldReject(t *testing.T) {
	const burst = 40
	overflow := []string{"m"}
	for name, c := range map[string]struct {
		settings     settings
		tenant, text string
		want         string // expected in the responses to requests beyond the engine's one slot
	}{
		"by default":                  {nil, "acme", "", "queue_timeout"},
		"after the wait":              {settings{"overflow": overflow}, "acme", "", "from the provider"},
		"with a full queue":           {settings{"overflow": overflow, "queue_size": 1}, "acme", "", "from the provider"},
		"under auto":                  {settings{"overflow": overflow, "max_active": "auto"}, "acme", "", "from the provider"},
		"a tenant that must stay":     {settings{"overflow": overflow}, "private", "", "queue_timeout"},
		"a fallback that refuses too": {settings{"overflow": overflow}, "acme", "picky", "queue_timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, func(w *world) {
				engine := w.engine("e1", "m", "")
				engine["slots"] = 1
				keys := settings{"tenants": []settings{
					{"name": "acme", "keys": []string{nodetest.KeyHash("acme")}},
					{"name": "private", "keys": []string{nodetest.KeyHash("private")}, "models": []string{"m"}},
				}}
				own := settings{
					"backend": []settings{engine, w.provider()}, "keys_file": w.write("keys.yaml", keys),
					"max_active": 1, "queue_wait": "2s", "fallback": []string{"m=hosted"},
				}
				maps.Copy(own, c.settings)
				g := w.startReady("a", own)
				time.Sleep(time.Minute)
				answers := make([]string, burst)
				var clients sync.WaitGroup
				for i := range answers {
					clients.Go(func() { _, answers[i] = g.chatWith(slowly+c.text, "Authorization", "Bearer "+nodetest.Key(c.tenant)) })
				}
				clients.Wait()
				if all := strings.Join(answers, "\n"); strings.Count(all, c.want) != burst-1 || len(w.takeVisits()) != 1 {
					w.t.Errorf("want one answer of the engine, and %q in the others:\n%s", c.want, all)
				}
				g.wantChat("acme", "costly", http.StatusNotFound)
			})
		})
	}
}

func TestAJoinedNodeKnowsItsSourcesProvider(t *testing.T) {
	inWorld(t, 31, func(w *world) {
		hosted := w.engine("hosted", "big", "")
		hosted["api_key_file"] = w.write("hosted.key", "the-operators-key")
		w.startReady("a", settings{"backend": append(w.engines("e1"), hosted), "fallback": []string{"m=big"}, "keys_file": w.keys("acme", "beta")})
		b := w.startReady("b", nil)
		b.wantChat("acme", "big", 200)
		if visits := w.takeVisits(); len(visits) != 1 || strings.Contains(visits[0].body, "salt") {
			t.Errorf("the provider got %+v", visits)
		}
	})
}

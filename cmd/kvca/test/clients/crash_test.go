package clients

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/anthropics/anthropic-sdk-go"
	anthropicoption "github.com/anthropics/anthropic-sdk-go/option"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"
)

// startFragileFleet starts eight engines. Each crashes on its first request, and responds with 500
// from then on.
func startFragileFleet(t *testing.T) (g *gateway, crashed *atomic.Int64) {
	crashed = new(atomic.Int64)
	var urls []string
	for range 8 {
		var dead atomic.Bool
		engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost && !dead.Swap(true) {
				crashed.Add(1)
			}
			if dead.Load() {
				http.Error(w, `{"error":{"message":"the engine has died"}}`, http.StatusInternalServerError)
			} else if r.URL.Path == "/v1/models" {
				io.WriteString(w, `{"data":[{"id":"m"}]}`)
			}
		}))
		t.Cleanup(engine.Close)
		urls = append(urls, engine.URL)
	}
	return startGatewayWith(t, map[string][]string{"backend": urls}), crashed
}

func TestCallWithDefaultRetriesCrashesThreeEnginesAtMost(t *testing.T) {
	for vendor, call := range map[string]func(*gateway) error{
		"OpenAI": func(g *gateway) error {
			client := openai.NewClient(option.WithBaseURL(g.url+"/v1"), option.WithAPIKey("none"), option.WithHTTPClient(g.client))
			_, err := client.Chat.Completions.New(t.Context(), openai.ChatCompletionNewParams{
				Model: "m", Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage("fatal")},
			})
			return err
		},
		"Anthropic": func(g *gateway) error {
			client := anthropic.NewClient(anthropicoption.WithBaseURL(g.url), anthropicoption.WithAPIKey("none"), anthropicoption.WithHTTPClient(g.client))
			_, err := client.Messages.New(t.Context(), anthropic.MessageNewParams{
				Model: "m", MaxTokens: 30, Messages: []anthropic.MessageParam{anthropic.NewUserMessage(anthropic.NewTextBlock("fatal"))},
			})
			return err
		},
	} {
		g, crashed := startFragileFleet(t)
		if err := call(g); err == nil || crashed.Load() < 2 || crashed.Load() > 3 { // a retry may reach an engine that has already crashed
			t.Errorf("one call of %s's SDK crashed %d engines, want 2 or 3; its error: %v", vendor, crashed.Load(), err)
		}
	}
}

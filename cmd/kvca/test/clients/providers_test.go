package clients

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/anthropics/anthropic-sdk-go"
	anthropicoption "github.com/anthropics/anthropic-sdk-go/option"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"
)

// sdkCall sends one request for the model big to a base URL.
type sdkCall func(t *testing.T, base, key string) error

func callOpenAI(t *testing.T, base, key string) error {
	client := openai.NewClient(option.WithBaseURL(base), option.WithAPIKey(key))
	_, err := client.Chat.Completions.New(t.Context(), openai.ChatCompletionNewParams{
		Model: "big", Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage("hello")},
	})
	return err
}

func callAnthropic(auth func(string) anthropicoption.RequestOption) sdkCall {
	return func(t *testing.T, base, key string) error {
		client := anthropic.NewClient(anthropicoption.WithBaseURL(base), auth(key))
		_, err := client.Messages.New(t.Context(), anthropic.MessageNewParams{
			Model: "big", MaxTokens: 5, Messages: []anthropic.MessageParam{anthropic.NewUserMessage(anthropic.NewTextBlock("hello"))},
		})
		return err
	}
}

// providerRequest is what a provider gets, without the headers that describe the sending program.
type providerRequest struct {
	Target string
	Header http.Header
}

// startProvider serves both APIs at any path, and has no model list.
func startProvider(t *testing.T) (url string, requests <-chan providerRequest) {
	got := make(chan providerRequest, 8)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			http.NotFound(w, r)
			return
		}
		maps.DeleteFunc(r.Header, func(name string, _ []string) bool {
			return strings.HasPrefix(name, "X-Stainless-") || name == "User-Agent" || name == "Accept-Encoding" || name == "Cdn-Loop"
		})
		got <- providerRequest{r.RequestURI, r.Header}
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"type":"message","stop_reason":"end_turn","content":[],"choices":[{"message":{"content":"hi"}}]}`)
	}))
	t.Cleanup(server.Close)
	return server.URL, got
}

func TestAProviderGetsThePathAndHeadersOfItsSDK(t *testing.T) {
	for name, c := range map[string]struct {
		basePath, key string
		call          sdkCall
		gatewayPath   string
	}{
		"OpenAI":             {"/v1", "sk-proj-1", callOpenAI, "/v1"},
		"Bedrock":            {"/openai/v1", "1", callOpenAI, "/v1"},
		"Gemini":             {"/v1beta/openai/", "1", callOpenAI, "/v1"},
		"Z.ai":               {"/api/paas/v4/", "1", callOpenAI, "/v1"},
		"DeepInfra":          {"/v1/openai", "1", callOpenAI, "/v1"},
		"Anthropic":          {"", "sk-ant-api03-1", callAnthropic(anthropicoption.WithAPIKey), ""},
		"Z.ai for Anthropic": {"/api/anthropic", "1", callAnthropic(anthropicoption.WithAuthToken), ""},
		"Cloudflare":         {"/v1/account/gateway/anthropic", "sk-ant-api03-1", callAnthropic(anthropicoption.WithAPIKey), ""},
	} {
		t.Run(name, func(t *testing.T) {
			url, requests := startProvider(t)
			keyFile := writeFile(t, "key", c.key)
			entry, _ := json.Marshal(map[string]any{"url": url + c.basePath, "kind": "provider", "api_key_file": keyFile, "models": []string{"big"}})
			g := startGatewayFrom(t, writeFile(t, "kvca.yaml", "backend: ["+string(entry)+"]"), map[string][]string{})
			if err := c.call(t, url+c.basePath, c.key); err != nil {
				t.Fatal(err)
			}
			if err := c.call(t, g.url+c.gatewayPath, "the-clients-key"); err != nil {
				t.Fatal(err)
			}
			if direct, forwarded := <-requests, <-requests; !reflect.DeepEqual(direct, forwarded) {
				t.Errorf("the SDK sends %v, and the gateway %v", direct, forwarded)
			}
		})
	}
}

func writeFile(t *testing.T, name, text string) (path string) {
	path = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

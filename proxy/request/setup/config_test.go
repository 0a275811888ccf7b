package setup

import (
	"strings"
	"testing"
)

func TestErrorsInFallbacksAndOriginsAreReported(t *testing.T) {
	cfg := DefaultConfig()
	cfg.Aliases = map[string]string{"a": "m"}
	cfg.Fallbacks = map[string][]string{"m": {"m", "a", "n", "n", ""}, "a": {"n"}, "x": nil}
	cfg.AllowedOrigins = []string{"*", "https://ok.example:8443", "ok.example", "https://ok.example/", "https://OK.example"}
	cfg.MaxSockets, cfg.SocketIdle = -1, 0
	err := cfg.Validate()
	if err == nil {
		t.Fatal("no fault was found")
	}
	for _, want := range []string{`of "m": "m"`, `of "m": "a"`, `of "m": "n"`, `of "m": ""`, `of "a"`, `of "x"`, `"ok.example"`, `"https://ok.example/"`, `"https://OK.example"`, "max_websockets -1"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%v\nlacks %s", err, want)
		}
	}
	if strings.Contains(err.Error(), "8443") {
		t.Errorf("a good origin is a fault: %v", err)
	}
}

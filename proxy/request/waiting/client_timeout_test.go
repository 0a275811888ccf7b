package waiting

import (
	"net/http"
	"testing"
	"time"
)

func TestFirstTokenTimeoutAllowsForWrappersAroundTheSDK(t *testing.T) {
	const minute = time.Minute
	sdk := func(seconds string, more ...string) []string {
		return append([]string{"X-Stainless-Lang", "python", "X-Stainless-Read-Timeout", seconds}, more...)
	}
	for name, c := range map[string]struct {
		headers                   []string
		byDefault, withTenMinutes time.Duration
	}{
		"curl":                {nil, 0, 10 * minute},
		"a header by hand":    {[]string{"X-Stainless-Timeout", "1200"}, 20 * minute, 10 * minute},
		"an SDK":              {sdk("600"), 2 * minute, 10 * minute},
		"a hurried SDK":       {sdk("60"), minute, minute},
		"LiteLLM":             {sdk("6000.0", "X-Stainless-Raw-Response", "true"), 0, 10 * minute},
		"Claude Code":         {sdk("600", "User-Agent", "claude-cli/2.1.358 (external, cli)"), 10 * minute, 10 * minute},
		"Codex":               {[]string{"User-Agent", "codex_cli_rs/0.177.3"}, 5 * minute, 5 * minute},
		"Codex's desktop app": {[]string{"User-Agent", "Codex Desktop/0.177.4"}, 5 * minute, 5 * minute},
		"Codex in an editor":  {[]string{"User-Agent", "zed/0.240", "X-Codex-Turn-Metadata", "{}"}, 5 * minute, 5 * minute},
		"a hurried Codex":     {[]string{"User-Agent", "codex_exec/0.177.3", "X-Stainless-Timeout", "60"}, minute, minute},
	} {
		h := http.Header{}
		for i := 0; i < len(c.headers); i += 2 {
			h.Set(c.headers[i], c.headers[i+1])
		}
		if a, b := FirstTokenTimeout(h, 0), FirstTokenTimeout(h, 10*minute); a != c.byDefault || b != c.withTenMinutes {
			t.Errorf("%s waits %v by default and %v where 10m is stated, want %v and %v", name, a, b, c.byDefault, c.withTenMinutes)
		}
	}
}

package proxy

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestSessionIsFoundAsEachAgentNamesIt(t *testing.T) {
	longtest.SkipIfShort(t)
	type request struct {
		member string
		header []string
	}
	header := func(pairs ...string) request { return request{header: pairs} }
	claude, codex, opencode := header("X-Claude-Code-Session-Id", "1"), header("Session-Id", "1", "Thread-Id", "1"), header("X-Session-Id", "1")
	cacheKey, userID := request{member: `"prompt_cache_key":"1",`}, request{member: `"metadata":{"user_id":"{\"session_id\":\"1\"}"},`}
	person := request{member: `"metadata":{"user_id":"ann"},`}
	for name, c := range map[string]struct {
		first, second request
		key, want     string
	}{
		"Claude Code":            {claude, claude, "a", "kept"},
		"Claude Code's subagent": {claude, header("X-Claude-Code-Session-Id", "1", "X-Claude-Code-Agent-Id", "2"), "a", "parent"},
		"Codex":                  {codex, codex, "a", "kept"},
		"Codex's subagent":       {codex, header("Session-Id", "1", "Thread-Id", "2", "X-Codex-Parent-Thread-Id", "1"), "a", "parent"},
		"opencode's subagent":    {opencode, header("X-Session-Id", "2", "X-Parent-Session-Id", "1"), "a", "parent"},
		"prompt_cache_key":       {cacheKey, cacheKey, "a", "kept"},
		"metadata":               {userID, userID, "a", "kept"},
		"a person's id":          {person, person, "a", ""},
		"another session":        {opencode, header("X-Session-Id", "2"), "a", "new"},
		"another tenant":         {opencode, opencode, "b", "new"},
	} {
		t.Run(name, func(t *testing.T) {
			records := new(book)
			g := newRig(t, 4, with(func(c *rigConfig) {
				c.Tenants, c.Observers = people{"a": {Name: "acme"}, "b": {Name: "other"}}, append(c.Observers, records)
			}))
			send := func(r request, key string, n int) (backend, session string) {
				g.expect(200, "/v1/chat/completions", "{"+r.member+chat(long(n, 2000))[1:], append(r.header, "Authorization", "Bearer "+key)...)
				d := records.last(g, n).Decision
				return d.Backend, d.Session
			}
			home, _ := send(c.first, "a", 1)
			backend, got := send(c.second, c.key, 2)
			if got != c.want || got != "" && (backend == home) == (got == "new") {
				t.Errorf("session %q on %s, after %s; want %q", got, backend, home, c.want)
			}
		})
	}
}

func TestAgentsWithoutHeadersEachGetAnEngine(t *testing.T) {
	g := newRig(t, 4)
	for _, history := range []string{"", `,{"role":"assistant","content":"done"},{"role":"user","content":"more"}`} {
		for agent := range 4 {
			g.expect(200, "/v1/chat/completions", fmt.Sprintf(
				`{"model":"m","tools":[{"type":"function"}],"messages":[{"role":"system","content":%q},{"role":"user","content":"task %d"}%s]}`,
				long(1, 30_000), agent, history))
		}
	}
	for _, e := range g.engines {
		if n := e.served.Load(); n != 2 {
			t.Errorf("%s served %d requests, want the two of one agent", e.id, n)
		}
	}
}

func TestNamedSessionStaysOnItsEngineAtAnOpenedPath(t *testing.T) {
	const path, episodes = "/trainer/generate", 16
	for name, format := range map[string]string{"with a model": `{"model":"m","ids":[%s1]}`, "without": `{"ids":[%s1]}`, "no JSON": "%s"} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			for _, id := range []string{"a", "b", "c", "d"} {
				f.add(id, chatAnswer).route(path, delayed(time.Second, answersJSON(`"`+id+`"`)))
			}
			var homes sync.Map
			var all sync.WaitGroup
			for n := range episodes {
				all.Go(func() {
					home := ""
					for turn := range 6 {
						time.Sleep(time.Duration((7*n+3*turn)%10) * 70 * time.Millisecond)
						body := fmt.Sprintf(format, strings.Repeat("12345,", 2000+300*turn))
						r := f.request(http.MethodPost, "http://gateway"+path, body, "X-Session-Id", fmt.Sprint(n), "Content-Type", "text/plain")
						home = cmp.Or(home, r.text)
						f.want(r, 200, home)
					}
					homes.Store(home, true)
				})
			}
			all.Wait()
			if used := len(maps.Collect(homes.Range)); used != 4 {
				f.Errorf("%d of 4 engines were used", used)
			}
		}, with(func(c *rigConfig) { c.Paths = []string{path} }))
	}
}

package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// timedTurn is a turn of a conversation whose system text has the time at byte 79.
func timedTurn(n int) string {
	system := fmt.Sprintf("%s\nTime: %d\n%s", strings.Repeat("x", 72), n, long(1, 4000))
	history := strings.Repeat(`,{"role":"assistant","content":"yes"},{"role":"user","content":"more"}`, n)
	return fmt.Sprintf(`{"model":"m","messages":[{"role":"system","content":%q},{"role":"user","content":"hello"}%s]}`, system, history)
}

func TestChangingSystemTextIsReported(t *testing.T) {
	g := newRig(t, 2, with(func(c *rigConfig) { c.Tenants = people{"a": {Name: "acme"}} }))
	for n := range 3 {
		g.expect(200, "/v1/chat/completions", timedTurn(n), "Authorization", "Bearer a")
	}
	const where = "byte 79 of the system text"
	for tenant, want := range map[string]bool{"acme": true, "other": false} {
		if _, text := g.adminDo("POST", "/explain?tenant="+tenant, timedTurn(3)); strings.Contains(text, where) != want {
			t.Errorf("explained for %s: %s", tenant, text)
		}
	}
	list := g.proxy.prompts.PrefixChanges.List()
	if len(list) != 1 || list[0].Requests != 2 || list[0].Tenant != "acme" || list[0].LostTokens == 0 {
		t.Fatalf("changes %+v", list)
	}
	for path, want := range map[string]string{
		"/cluster/status": where,
		"/metrics":        fmt.Sprintf(`kvca_prefix_change_lost_tokens_total{model="m"} %d`, list[0].LostTokens),
	} {
		if _, text := g.adminDo("GET", path, ""); !strings.Contains(text, want) {
			t.Errorf("%s lacks %s", path, want)
		}
	}
}

func TestDroppedSystemLineRestoresTheMatch(t *testing.T) {
	records := new(book)
	g := newRig(t, 1, with(func(c *rigConfig) { c.DropSystemLines, c.Observers = []string{"Time:"}, append(c.Observers, records) }))
	for n := range 2 {
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); string(body) != strings.Replace(timedTurn(n), fmt.Sprintf(`Time: %d\n`, n), "", 1) {
				t.Errorf("the engine got %.200s", body)
			}
			io.WriteString(w, saying(""))
		})
		g.expect(200, "/v1/chat/completions", timedTurn(n))
		records.last(g, n+1)
	}
	if d := records.last(g, 2).Decision; d.MatchedBlocks < 7 || len(g.proxy.prompts.PrefixChanges.List()) > 0 {
		t.Errorf("decision %v, changes %+v", d, g.proxy.prompts.PrefixChanges.List())
	}
}

package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// storing makes each engine keep responses under the ids that requests ask for, as vLLM and
// SGLang do, or under ids of its own.
func (g *rig) storing(own bool) {
	for _, e := range g.engines {
		kept := make(map[string]bool) // one request at a time
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if id, get := strings.CutPrefix(r.URL.Path, "/v1/responses/"); get {
				if id, _, _ = strings.Cut(id, "/"); !kept[id] {
					w.WriteHeader(http.StatusNotFound)
					return
				}
				fmt.Fprintf(w, `{"id":%q,"object":"response"}`, id)
				return
			}
			text, _ := io.ReadAll(r.Body)
			var body struct {
				ID string `json:"request_id"`
			}
			json.Unmarshal(text, &body)
			if own || body.ID == "" {
				body.ID = "resp_" + e.id
			}
			kept[body.ID] = true
			fmt.Fprintf(w, `{"id":%q,"object":"response","usage":{"input_tokens":5,"output_tokens":1}}`, body.ID)
		})
	}
}

func TestStoredResponsesBelongToTheirTenant(t *testing.T) {
	tenants := with(func(c *rigConfig) { c.Tenants = people{"a": {Name: "acme"}, "b": {Name: "other"}} })
	shared := with(func(c *rigConfig) { c.ShareResponses = true })
	for _, c := range []struct {
		name    string
		own     bool // ids are the engines' own
		options []rigOption
		other   int // what another tenant is answered
	}{
		{"ids that carry a mark", false, []rigOption{tenants}, 404},
		{"ids of the engine's own", true, []rigOption{tenants}, 404},
		{"shared", true, []rigOption{tenants, shared}, 200},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newRig(t, 2, c.options...)
			g.storing(c.own)
			var made struct{ ID string }
			text := g.expect(200, "/v1/responses", `{"model":"m","input":"hi","request_id":"resp_of_another"}`, "Authorization", "Bearer a")
			if err := json.Unmarshal([]byte(text), &made); err != nil || made.ID == "resp_of_another" {
				t.Fatalf("%s %v", text, err)
			}
			ask := func(url, key, method, path, body string) int {
				r, err := http.NewRequestWithContext(t.Context(), method, url+path, strings.NewReader(body))
				if err != nil {
					t.Fatal(err)
				}
				r.Header.Set("Authorization", "Bearer "+key)
				answer, err := http.DefaultClient.Do(r)
				if err != nil {
					t.Fatal(err)
				}
				answer.Body.Close()
				return answer.StatusCode
			}
			later := g.secondNode().URL
			more := fmt.Sprintf(`{"model":"m","input":"go on","previous_response_id":%q}`, made.ID)
			for _, q := range []struct{ method, path, body string }{
				{"GET", "/v1/responses/" + made.ID, ""},
				{"POST", "/v1/responses/" + made.ID + "/cancel", ""},
				{"POST", "/v1/responses", more},
				{"DELETE", "/v1/responses/" + made.ID, ""},
			} {
				if got := ask(g.client.URL, "b", q.method, q.path, q.body); got != c.other {
					t.Errorf("%s %s of another tenant: %d, want %d", q.method, q.path, got, c.other)
				}
				if got := ask(g.client.URL, "a", q.method, q.path, q.body); got != 200 {
					t.Errorf("%s %s of its tenant: %d", q.method, q.path, got)
				}
				if got := ask(later, "a", q.method, q.path, q.body); got != 200 {
					t.Errorf("%s %s through another node: %d", q.method, q.path, got)
				}
				if got := ask(later, "b", q.method, q.path, q.body); got != c.other {
					t.Errorf("%s %s of another tenant through another node: %d, want %d", q.method, q.path, got, c.other)
				}
			}
		})
	}
}

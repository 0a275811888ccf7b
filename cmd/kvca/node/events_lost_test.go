package node

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestBlocksGoWhenTheEventSocketStaysClosed(t *testing.T) {
	inVirtualTime(t, map[string][]string{"events": {"e=auto"}, "admin-open": {"true"}}, func(t *testing.T, r *virtualNode) {
		awaitIndex := func(status string, hasBlocks bool) {
			t.Helper()
			var page struct {
				Status string
				Count  int `json:"block_count"`
				Blocks []any
			}
			for end := time.Now().Add(20 * time.Second); page.Status != status || page.Count > 0 != hasBlocks || len(page.Blocks) != page.Count; time.Sleep(100 * time.Millisecond) {
				resp, err := r.Client.Get(r.AdminURL() + "/internal/kv-index")
				if err != nil {
					t.Fatal(err)
				}
				if err := errors.Join(json.NewDecoder(resp.Body).Decode(&page), resp.Body.Close()); err != nil || time.Now().After(end) {
					t.Fatalf("the index is %+v (%v), want %s", page, err, status)
				}
			}
		}
		r.engine.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/completions", strings.NewReader(`{"prompt":"`+strings.Repeat("word", 100)+`"}`)))
		awaitIndex("live", true)
		r.engine.Close()
		awaitIndex("lost", false)
	})
}

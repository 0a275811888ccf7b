package combinations

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"
)

// askAdmin sends a request to a node's admin API. The status is 0 if the node does not respond.
func (w *world) askAdmin(g *gateway, method, path, body string) (status int, answer []byte) {
	return w.ask(method, "http://"+w.address(g.name)+adminPort+path, body, adminToken)
}

func (w *world) ask(method, url, body, key string) (status int, answer []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	w.must(err)
	r.Header.Set("Content-Type", "application/json")
	if key != "" {
		r.Header.Set("Authorization", "Bearer "+key)
	}
	resp, err := w.client.Do(r)
	if err != nil {
		return 0, []byte(err.Error())
	}
	defer resp.Body.Close()
	answer, _ = io.ReadAll(resp.Body)
	return resp.StatusCode, answer
}

// nodeStatus has the fields of /cluster/status that the checks read.
type nodeStatus struct {
	Ready    bool
	InFlight int `json:"in_flight"`
	Members  []struct{ Name, Link string }
	Backends []struct {
		ID, Health  string
		Active      int
		NovelBlocks int `json:"novel_blocks"`
		Capacity    struct {
			Kind      struct{ Value string }
			Tokens    struct{ Value int }
			GPUTokens int `json:"gpu_tokens"`
		}
	}
	BlockMap     struct{ Tentative int } `json:"block_map"`
	Reservations struct{ Held int }
	Queue        struct {
		Waiting int
		Shares  []struct {
			Tenant string
			Held   int
		}
	}
	Limits []struct {
		Tenant string
		Here   struct{ Concurrent int }
	}
	Sessions struct {
		Models []struct {
			Model            string
			Running, Waiting int
		}
	}
}

func (w *world) status(g *gateway) (s nodeStatus) {
	if status, answer := w.askAdmin(g, http.MethodGet, "/cluster/status", ""); status == http.StatusOK {
		w.must(json.NewDecoder(bytes.NewReader(answer)).Decode(&s))
	}
	return s
}

// whole reports whether the node is ready and has a link to every other node.
func (s nodeStatus) whole(nodes int) bool {
	linked := 1
	for _, m := range s.Members {
		if m.Link == "up" {
			linked++
		}
	}
	return s.Ready && linked == nodes
}

package node

import (
	"encoding/json"
	"io"
	"net/http"

	"kvca/cluster/trafficquery"
	"kvca/proxy/observe/tap"
)

// serveRecord answers POST /record. The body has a tap.Cursor for each known node, by name. The answer
// has a tap.Batch for each member, or null for one that did not answer.
func (n *Node) serveRecord(w http.ResponseWriter, r *http.Request) {
	cursors, _ := io.ReadAll(io.LimitReader(r.Body, trafficquery.MaxQueryBytes)) // a part is no JSON
	own := n.pollTap(cursors)
	if own == nil {
		refuseAdmin(w, http.StatusBadRequest, "invalid_json", "Expected the cursors that kvca record sends, or {}.")
		return
	}
	batches := map[string]json.RawMessage{n.settings.Proxy.Node: own}
	if n.peers != nil {
		for name, batch := range n.peers.recordings.Query(r.Context(), cursors) {
			batches[name] = batch
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(batches) // the client repeats a poll that has failed
}

// pollTap returns this node's batch as JSON, or nil for invalid cursors.
func (n *Node) pollTap(cursors []byte) []byte {
	var byNode map[string]tap.Cursor
	if json.Unmarshal(cursors, &byNode) != nil {
		return nil
	}
	s := &n.current.Load().Proxy
	batch := n.observers.tap.Poll(byNode[s.Node])
	batch.MaxActive, batch.SessionWait = n.proxy.MaxActive(), s.SessionWait
	text, _ := json.Marshal(batch) // plain data: can't fail
	return text
}

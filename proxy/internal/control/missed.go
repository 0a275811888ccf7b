package control

import (
	"slices"

	"kvca/proxy/backend"
	"kvca/router"
)

// PeerBackend is an engine that another node of the cluster routes to.
type PeerBackend struct {
	Node, ID, URL string
	// Models are the names that it may serve; empty if they are unknown.
	Models []string
}

// Unlisted returns a failure for each backend of which it is unknown whether it serves a command's model.
func Unlisted(pool *backend.Pool) (missed []Result) {
	for _, b := range pool.Backends() {
		s := b.Status()
		if len(s.Models) == 0 && (b.Facts().Standing() != router.Available || s.Reason == backend.ReasonNoModelList) {
			missed = append(missed, Result{
				Backend: s.ID, Worker: s.URL,
				Error: "the engine has not listed its models, so it may serve this one and did not get the command",
			})
		}
	}
	return missed
}

// OnlyAtPeers returns a failure for each engine that may serve the model, or any for "", and is not in
// the pool. The command is not sent there: this node lacks their keys, and may not reach them. complete
// says whether all peers have listed their backends.
func OnlyAtPeers(pool *backend.Pool, model string, peers []PeerBackend, complete bool) (missed []Result) {
	ids, addresses := make(map[string]bool), make(map[string]bool)
	for _, b := range pool.Backends() {
		ids[b.ID()] = true
		addresses[b.Config().Address()] = true
	}
	for _, b := range peers {
		address := backend.Config{URL: b.URL}.Address()
		if ids[b.ID] || addresses[address] || model != "" && len(b.Models) > 0 && !slices.Contains(b.Models, model) {
			continue
		}
		ids[b.ID] = true
		addresses[address] = true
		missed = append(missed, Result{
			Backend: b.ID, Worker: b.URL, Node: b.Node,
			Error: "only another node routes to the engine, so it did not get the command; ?local=true leaves such engines out",
		})
	}
	if !complete {
		missed = append(missed, Result{OfNode: true, Error: "another node has not listed its engines yet, so some may not have got the command; ?local=true leaves them out"})
	}
	return missed
}

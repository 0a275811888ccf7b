package state

import "time"

// SourceState is the outcome of a discovery source's latest lookup.
type SourceState string

// The states of a discovery source.
const (
	SourceStarting    SourceState = "starting"    // the first lookup has not ended
	SourceOK          SourceState = "ok"          // it answered, possibly with no backends
	SourceMissing     SourceState = "missing"     // the service or DNS name does not exist
	SourceUnreachable SourceState = "unreachable" // the API server or the name servers are down
	SourceFailed      SourceState = "failed"      // it refused, or some of its answer is unusable
)

// SourceSummary is what a node reports to its peers about one of its discovery sources.
type SourceSummary struct {
	// Key is a hash of the source's spec without its settings. It is equal on all nodes that look
	// in the same place.
	Key   uint64      `json:"key"`
	State SourceState `json:"state,omitempty"`
	// Answered is true if the node's list came from the source itself, and not from a peer.
	Answered bool `json:"answered,omitempty"`
	// Models are the names that the source's backends serve or have served, sorted.
	Models []string `json:"models,omitempty"`
}

// SourceStatus describes one source. Its JSON is an element of "discovery" in /cluster/status.
type SourceStatus struct {
	// Source is the spec.
	Source string      `json:"source"`
	State  SourceState `json:"state"`
	// Backends counts the list in effect, including draining backends.
	Backends int `json:"backends"`
	// LastAnswer is zero if the source has never answered.
	LastAnswer time.Time `json:"last_answer,omitzero"`
	// Error explains the states missing, unreachable and failed.
	Error string `json:"error,omitempty"`
	// BorrowedFrom names the peer whose list is in effect until the source answers.
	BorrowedFrom string `json:"borrowed_from,omitempty"`
	// Models are the names that the source keeps known, sorted.
	Models []string `json:"models,omitempty"`
}

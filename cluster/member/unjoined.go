package member

import (
	"cmp"
	"strings"
	"time"

	"kvca/state"
)

// unjoined is what a node knows of its failures to join, until it has met its first peer.
type unjoined struct {
	hasHadPeer bool
	last       state.JoinFailure
}

// maxJoinErrorBytes bounds the text of an error in status.
const maxJoinErrorBytes = 300

func (m *Members) noteJoinFailure(address string, err error) {
	text := strings.TrimPrefix(strings.Join(strings.Fields(err.Error()), " "), "failed to join "+address+": ")
	m.mu.Lock()
	defer m.mu.Unlock()
	since := cmp.Or(m.unjoined.last.Since, time.Now())
	m.unjoined.last = state.JoinFailure{Address: address, Error: text[:min(len(text), maxJoinErrorBytes)], Since: since}
}

// forgetJoinFailure is for a node whose join addresses have all turned out to be its own.
func (m *Members) forgetJoinFailure() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unjoined.last = state.JoinFailure{}
}

// JoinFailure returns the last failure to reach a join address. It returns the zero value once this node has had a peer. A node that
// answers with a refusal is among Refusals instead.
func (m *Members) JoinFailure() state.JoinFailure {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unjoined.hasHadPeer {
		return state.JoinFailure{}
	}
	return m.unjoined.last
}

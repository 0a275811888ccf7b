package member

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"kvca/state"
)

// unjoined is what a starting node knows of its failures to join.
type unjoined struct {
	hasHadPeer bool
	last       state.JoinFailure
	// unreached has the join addresses that have not answered yet, and the names that do not resolve. Once it is empty, it stays so.
	unreached []string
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

// setUnreached takes the join addresses that a round finds missing.
func (m *Members) setUnreached(addresses []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.unjoined.unreached) > 0 {
		m.unjoined.unreached = addresses
	}
}

// noteReached takes an address at which a node has accepted this one.
func (m *Members) noteReached(address string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unjoined.unreached = slices.DeleteFunc(m.unjoined.unreached, func(a string) bool { return a == address })
}

// UnreachedJoin returns a join address at which no node has accepted this one yet. It returns "" from the moment when none is left.
func (m *Members) UnreachedJoin() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.unjoined.unreached) == 0 {
		return ""
	}
	return m.unjoined.unreached[0]
}

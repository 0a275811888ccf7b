package control

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
)

// stateMessage is a node's record on its way to a peer. A node of an earlier version sends something without that member.
type stateMessage struct {
	Record *stateRecord `json:"engine_state"`
}

// Digest returns eight bytes that are equal on nodes with equal records.
func (t *StateTracker) Digest() []byte { return digestOf(t.encode()) }

// Export returns the record for a peer's Import, in less than 1 MiB. It returns nil if the peer's Digest is this node's.
func (t *StateTracker) Export(peerDigest []byte) []byte {
	message := t.encode()
	if bytes.Equal(digestOf(message), peerDigest) {
		return nil
	}
	return message
}

// Import merges a peer's Export. It ignores anything else.
func (t *StateTracker) Import(export []byte) {
	var message stateMessage
	if json.Unmarshal(export, &message) != nil || message.Record == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.record.merge(message.Record)
}

func (t *StateTracker) encode() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	message, _ := json.Marshal(stateMessage{&t.record}) // numbers and strings: can't fail
	return message
}

func digestOf(message []byte) []byte { return binary.LittleEndian.AppendUint64(nil, hashOf(message)) }

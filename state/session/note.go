package session

// A Table also holds notes: keys that say something by being there, on all nodes. A note is recorded and sent to peers
// as a Turn of no bytes. It ages and is dropped like a session, but takes no room and no slot of its backend.

// noteTag is what the keys of notes have in the bits of adapterMask. Nodes must agree on it.
const noteTag Key = 0x4e6f74 << 40

// NoteKey returns the key of a note. It keeps the lower 40 bits of hash.
func NoteKey(hash uint64) Key { return noteTag | Key(hash)&^adapterMask }

func (t *Turn) isNote() bool { return t.Bytes == 0 && t.Key&adapterMask == noteTag }

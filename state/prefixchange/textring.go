package prefixchange

const (
	// ringBytes bounds all stored texts, maxTextBytes one of them, and maxTexts their number.
	ringBytes    = 4 << 20
	maxTextBytes = 128 << 10
	maxTexts     = 1 << 12
)

// textRing stores texts by their hash. New ones overwrite the oldest, so a stream of
// distinct prompts allocates nothing. It is not safe for concurrent use.
type textRing struct {
	ring    []byte
	written int64 // bytes so far, over all rounds
	index   [maxTexts]storedText
}

type storedText struct {
	hash       uint64
	start, end int64 // as counted by written
}

// get returns the text of that hash, or nil. It is valid until the next put.
func (r *textRing) get(hash uint64) []byte {
	t := r.index[hash%maxTexts]
	if t.hash != hash || t.end == 0 || r.written-t.start > ringBytes {
		return nil
	}
	return r.ring[t.start%ringBytes:][:t.end-t.start]
}

// put stores a text of at most maxTextBytes, unless it is in the newer half of the ring.
func (r *textRing) put(hash uint64, text []byte) {
	t := &r.index[hash%maxTexts]
	if len(text) == 0 || t.hash == hash && r.written-t.start < ringBytes/2 {
		return
	}
	if r.ring == nil {
		r.ring = make([]byte, ringBytes)
	}
	if rest := ringBytes - r.written%ringBytes; rest < int64(len(text)) {
		r.written += rest // a text never wraps
	}
	*t = storedText{hash: hash, start: r.written, end: r.written + int64(len(text))}
	copy(r.ring[t.start%ringBytes:], text)
	r.written = t.end
}

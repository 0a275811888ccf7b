package preamble

// generationSize is how many further keys must be put before a key may be forgotten.
const generationSize = 1 << 14

// recent is a map that keeps the keys that were put last, up to twice generationSize. The zero value is ready.
type recent[V any] struct {
	newer, older map[uint64]V
}

func (r *recent[V]) get(key uint64) (V, bool) {
	if v, found := r.newer[key]; found {
		return v, true
	}
	v, found := r.older[key]
	return v, found
}

func (r *recent[V]) put(key uint64, v V) {
	if r.newer == nil || len(r.newer) == generationSize {
		r.older = r.newer
		r.newer = make(map[uint64]V)
	}
	r.newer[key] = v
}

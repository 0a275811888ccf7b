package blockmap

// Looking a hash up is a chain of cache misses: bucket, entry, perhaps the next entry of the
// bucket. The lookups of several hashes do not depend on each other, though, so a processor that is
// given the loads in a row has them all under way at once. The functions here do those loads ahead
// of the work, a group at a time. Their results mean nothing; they are returned so that the
// compiler keeps the loads.

const prefetchGroup = 16

// prefetch touches what lookups of the first hashes of chain will touch, and what the
// index moves while it grows by as many.
func (m *Map) prefetch(chain []uint64) (touched uint32) {
	var keys [prefetchGroup]uint32
	n := min(len(chain), prefetchGroup)
	if m.free == 0 {
		for k := range n {
			keys[k] = m.index.splits(uint32(k))
		}
		touched = m.prefetchKeys(&keys, n)
	}
	for i, hash := range chain[:n] {
		keys[i] = uint32(hash)
	}
	return touched + m.prefetchKeys(&keys, n)
}

// prefetchOldest touches what removing the oldest locations of an incarnation will.
func (m *Map) prefetchOldest(in *incarnation) (touched uint32) {
	var keys [prefetchGroup]uint32
	n := 0
	for i := in.oldest; i != 0 && n < prefetchGroup; n++ {
		e := m.entries.at(i)
		keys[n] = uint32(e.hash)
		i = e.newer
	}
	return m.prefetchKeys(&keys, n)
}

// prefetchKeys touches the buckets of n keys, and the first two entries of each.
func (m *Map) prefetchKeys(keys *[prefetchGroup]uint32, n int) (touched uint32) {
	for i, key := range keys[:n] {
		keys[i] = *m.index.head(key)
	}
	for k, i := range keys[:n] {
		keys[k] = m.entries.at(i).chain
	}
	for _, i := range keys[:n] {
		touched += m.entries.at(i).chain
	}
	return touched
}

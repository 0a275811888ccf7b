package kvindex

// Put applies a peer's updates: it sets the tiers in which the source holds each key, 0 for none. A
// source is fed by Put or by Store and Remove, not by both. Blocks of another size than the
// source's are skipped; Reset makes it learn a new one.
func (s *Source) Put(h []Held, blockSize int) {
	s.x.blocks.prepare()
	s.feed.Lock()
	defer s.feed.Unlock()
	s.lastStore.Store(s.x.stores.Add(1))
	s.mu.Lock()
	s.put(h, blockSize)
	s.mu.Unlock()
	s.x.sweep(sweepStep + sweepPerBlock*len(h))
	s.notifyWatcher()
}

func (s *Source) put(h []Held, blockSize int) {
	if s.closed || len(h) == 0 {
		return
	}
	size := int(s.blockSize.Load())
	if blockSize < 1 || blockSize > MaxBlockSize || size != 0 && size != blockSize || s.known.n > 0 {
		s.counts.skipped.Add(uint64(len(h)))
		return
	}
	if s.keyed = true; size == 0 {
		s.blockSize.Store(int64(blockSize))
		s.x.publishView()
	}
	for i := range h {
		if i%batch == 0 {
			s.prefetchKeys(h[i:min(i+batch, len(h))])
		}
		if !s.putOne(&h[i]) {
			s.counts.dropped.Add(1)
			s.counts.partial.Store(true)
		}
	}
}

func (s *Source) putOne(h *Held) bool {
	tiers, sample := h.Tiers&(1<<Tiers-1), packSample(h.Sample[0], h.Sample[1])
	key := nonZero(h.Key)
	_, ok := s.changeTiers(key, 0, tiers, sample)
	if !ok && s.x.sweeper.due.Load() > 0 {
		s.x.sweep(sweepWhenFull)
		_, ok = s.changeTiers(key, 0, tiers, sample)
	}
	if ok && tiers != 0 && (h.HitEnd != EndsAnywhere || s.checkpoints.told.Load()) {
		s.setCheckpoint(key, h.HitEnd == Checkpoint)
	}
	return ok
}

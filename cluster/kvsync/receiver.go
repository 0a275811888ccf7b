package kvsync

import (
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// receiver is the incoming stream of one source.
type receiver struct {
	mu     sync.Mutex
	source *kvindex.Source // nil while it is not chosen
	feed   *Feed           // republishes an agent's source

	epoch, seq   uint64
	begun        bool          // a stream has begun
	lost         bool          // a part is missing; ignore the rest of this stream
	copied       bool          // the copy is whole
	requestDue   bool          // KVWant could not be sent
	unacked      bool          // KVAck could not be sent
	lastActivity time.Duration // the last part or request
	requestedAt  time.Duration
}

// copyTimeout is how long an incomplete stream may be silent before a new copy is requested. The
// whole copy may have been dropped.
const copyTimeout = 5 * time.Second

// requestPause limits how often a copy is requested, so that a lossy link does not cause endless
// copying.
const requestPause = 250 * time.Millisecond

// begin sets the source that receives the stream.
func (h *receiver) begin(source *kvindex.Source, f *Feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.source, h.feed = source, f
	h.epoch, h.seq, h.begun, h.lost, h.copied, h.unacked = 0, 0, false, false, false, false
}

// end discards the stream. It returns the feed that the caller must close, if any.
func (h *receiver) end() *Feed {
	h.mu.Lock()
	defer h.mu.Unlock()
	source, f := h.source, h.feed
	h.source, h.feed, h.requestDue = nil, nil, false
	if f == nil && source != nil {
		source.Close()
	}
	return f
}

// requestCopy asks the publisher for a full copy.
func (o *offer) requestCopy(now time.Duration) {
	o.receiver.mu.Lock()
	defer o.receiver.mu.Unlock()
	o.requestCopyLocked(now)
}

func (o *offer) requestCopyLocked(now time.Duration) {
	if o.requestDue = o.requestedAt != 0 && now-o.requestedAt < requestPause; o.requestDue {
		return // retry sends it later
	}
	o.lastActivity, o.requestedAt = now, now
	o.requestDue = !o.send(link.Deltas, wire.KVWant, wire.AppendWant(nil, o.state.id, true))
}

// retry repeats requests and acknowledgements that failed or timed out.
func (o *offer) retry(now time.Duration) {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.requestDue || (h.lost || !h.copied) && now-h.lastActivity >= copyTimeout {
		o.requestCopyLocked(now)
	}
	if h.unacked {
		o.acknowledge()
	}
}

// acknowledge sends the number of the last applied part. The caller holds receiver.mu.
func (o *offer) acknowledge() {
	o.unacked = !o.send(link.Deltas, wire.KVAck, wire.AppendKVAck(nil, o.state.id, o.epoch, o.seq))
}

// updateVisibility exposes the source to lookups if it is live and completely copied. The caller holds
// Service.mu.
func (o *offer) updateVisibility(live bool) {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.feed != nil:
		h.feed.setLive(live && h.copied)
		h.feed.setProblem(o.problem)
	case h.source != nil:
		h.source.SetLive(live && h.copied)
	}
}

// checkSequence classifies a part as next in order, after a gap, or (neither) stale. The caller holds h.mu.
func (h *receiver) checkSequence(part *wire.Part) (apply, gap bool) {
	switch {
	case h.source == nil:
		return false, false
	case part.Begin:
		if h.begun && part.Epoch <= h.epoch {
			return false, false // a late part of an earlier stream
		}
		h.epoch, h.begun, h.lost, h.copied = part.Epoch, true, false, false
		return true, false
	case h.begun && part.Epoch < h.epoch || h.lost:
		return false, false
	case h.begun && part.Epoch == h.epoch && part.Seq <= h.seq:
		return false, false
	}
	gap = !h.begun || part.Epoch != h.epoch || part.Seq != h.seq+1
	return !gap, gap
}

// applyPart checks a part's number and calls content to apply it. It reports whether a copy started or
// finished.
func (x *Service) applyPart(o *offer, part *wire.Part, content func() bool) (turned bool) {
	h, now := &o.receiver, x.host.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	apply, gap := h.checkSequence(part)
	if !apply && !gap {
		return false
	}
	h.lastActivity = now
	if apply {
		if part.Begin || part.Reset {
			h.source.Reset()
		}
		h.seq = part.Seq
		gap = !content()
	}
	if gap {
		h.lost = true
		x.metrics.gaps.Inc()
		o.requestCopyLocked(now)
		return false
	}
	if part.Last {
		h.copied = true
	}
	if part.Ack {
		o.acknowledge()
	}
	return part.Begin || part.Last
}

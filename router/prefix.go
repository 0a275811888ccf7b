package router

// sharedFan is from how many continuations a prefix is shared. A retry or an edit gives a conversation's own
// prompt two.
const sharedFan = 3

// findSharedPrefix sets shared and sharers. The shared prefix is the beginning of the prompt that other
// conversations have too, such as a system prompt. The rest is the conversation's own.
func (q *selection) findSharedPrefix() {
	fan := q.walk.Fan
	blocks := 0
	for blocks < len(fan) && fan[blocks] >= sharedFan {
		blocks++
	}
	q.shared = int64(blocks * q.router.cfg.BlockSize)
	q.sharers = 0
	if blocks > 0 {
		q.sharers = int(fan[blocks-1])
	}
}

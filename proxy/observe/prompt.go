package observe

import (
	"kvca/router"
	"kvca/state/chain"
)

// Prompt is a request's prompt without its text. It does not change once the request has ended, so
// observers may keep it.
type Prompt struct {
	// Chain has a hash for each BlockSize bytes of the CBR, which has Bytes in all.
	Chain     []uint64
	BlockSize int
	Bytes     int64
	// Marks are the ends of the last messages, also those that fall on a block's end.
	Marks    []chain.Mark
	FollowUp bool
	Session  router.Session
}

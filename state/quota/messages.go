package quota

import (
	"time"
)

// Ask requests quota from the owner of a key.
type Ask struct {
	// Seq numbers the requester's asks for the key.
	Seq uint64
	// Limit is as configured at the asker.
	Limit Limit
	// Held is how many slots the asker has.
	Held int
	// Need is what the waiting request lacks, or zero for a prefetch. Want also covers the requests
	// expected next.
	Need, Want Amount
}

// Grant answers an Ask.
type Grant struct {
	Seq uint64
	// Limit is the limit that the owner applies.
	Limit Limit
	// Given is all of what was needed, or nothing.
	Given Amount
	// Retry is how long to wait before asking again. Why names what is exhausted.
	Retry time.Duration
	Why   Why
	// Scarce says that slots which are not used are to be given back at once.
	Scarce bool
}

// Report states the slots that a holder has, replacing the owner's record, and returns unused
// quota.
type Report struct {
	Seq     uint64
	Applied bool // Held includes the grant for Seq
	Held    int
	// Back is what is given back; Tokens may be negative: a debt.
	Back Amount
}

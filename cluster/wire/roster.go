package wire

import "time"

// MaxRoster bounds the backends of a node's Roster frames together.
const MaxRoster = 1 << 14

// The minimum interval between two lists of backends is RosterEvery plus rosterEach for each
// backend, so that a starting fleet is not sent once for every backend.
const (
	RosterEvery = 100 * time.Millisecond
	rosterEach  = 200 * time.Microsecond
)

// RosterPause returns that interval.
func RosterPause(backends int) time.Duration { return RosterEvery + time.Duration(backends)*rosterEach }

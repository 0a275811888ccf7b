// Package events reads the KV cache events of every backend that is configured for them. It finds
// out where the events are, opens a source of the index for each rank, and keeps a feed on it for
// as long as the backend exists.
//
// Run owns one goroutine per subscribed backend, which in turn owns its feeds. Run checks the fleet
// once a second. A backend that was removed and added again counts as new: its sources are closed
// and reopened.
//
// A subscription that can't be set up is retried with a backoff from 1 s to 30 s. Status reports
// the error meanwhile.
//
// A source that dropped blocks because the index was full reports that as its problem. Once there
// is space (Config.Room), it requests a full replay, if its engine has a replay socket. At most one
// source does so per second, each with a backoff that doubles from 30 s to 10 minutes.
package events

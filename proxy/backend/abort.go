package backend

import "kvca/proxy/internal/upstream"

// AbortTarget is what a command that aborts requests knows one by.
type AbortTarget = upstream.AbortTarget

// CountRunning returns how many of this node's requests the engine has not ended, of those that match accepts. match
// must not call the backend.
func (b *Backend) CountRunning(match func(*AbortTarget) bool) int {
	return b.client.CountRunning(match)
}

// Abort closes the connections of those requests, at which the engine stops working on them.
func (b *Backend) Abort(match func(*AbortTarget) bool) { b.client.Abort(match) }

// AbortWaiting ends those of the requests that still wait for a connection, so that the engine never gets them.
func (b *Backend) AbortWaiting(match func(*AbortTarget) bool) { b.client.AbortWaiting(match) }

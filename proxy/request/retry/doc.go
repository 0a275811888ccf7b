// Package retry keeps the [History] of a call's failed attempts, and derives two things from that history. [Candidates]
// are the backends that may take the next attempt, which may be the first. [History.Next] decides what follows an
// attempt: the client's answer, another backend, or another model.
//
// The comment of package attempt lists the rules by what the engine does.
package retry

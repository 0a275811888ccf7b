// Package retry keeps the [History] of a call's failed attempts, and derives two things from that
// history. [Candidates] are the backends that may take the next attempt, which may be the first.
// [History.Next] decides what follows an attempt: the client's response, another backend, or
// another model.
//
// Say gpu-1 returns 503. Next adds that failure to the History, and asks for a retry. The next
// routing reads the History, and leaves gpu-1 out. If no backend is left, the call goes to a
// fallback model, or as a last resort to a backend that is out of service.
//
// The comment of package attempt lists the rules by what the engine does, and the comment of
// package crash those for requests that may crash engines. Package setup explains the terms that
// all stages share.
package retry

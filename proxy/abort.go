package proxy

import (
	"encoding/json"
	"net/http"
	"slices"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/router"
	"kvca/state/session"
)

// abortKeysPerMessage keeps an abort that goes to peers below 32 KiB.
const abortKeysPerMessage = 1024

// errAborted has a status that the vendors' clients do not repeat.
var errAborted = &apierror.Error{
	Status: http.StatusGone, Code: "request_aborted",
	Message: "A control request, such as /abort_request, has aborted this request while it waited in the gateway.",
}

// abortState is what a request knows of the node's aborts.
type abortState struct {
	seen    uint64        // the number of the last one that it has looked at
	keys    []session.Key // see control.RequestKeys; nil until they are needed
	aborted bool
}

// isAborted reports whether an abort has ended the request since it arrived. Waiters ask, and so does each
// routing, so that no retry starts what an engine has aborted.
func (x *admission) isAborted() bool {
	s, q, pool := &x.abort, &x.routing.request, x.p.pool
	last := x.p.aborts.Last()
	if s.aborted || last == s.seen || q.Work == router.WorkNone {
		return s.aborted
	}
	if s.keys == nil {
		s.keys = control.RequestKeys(x.client.id, x.body.data)
	}
	s.aborted = x.p.aborts.Ended(s.seen, s.keys, func(model string) bool {
		return model == q.Model || pool.SlotSharing(model).Pool == pool.SlotSharing(q.Model).Pool
	})
	s.seen = last
	return s.aborted
}

// abortWaiters ends the requests that a command aborts and that no engine has, on all nodes. It returns a
// failure for each node that may still hold some. Call it before the engines get the command, or the room
// that they free would let waiters in.
func (x *admission) abortWaiters(command *control.Command) (missed []EngineResult) {
	if command.ReadAbort == nil {
		return nil
	}
	query := x.client.r.URL.Query()
	abort := command.ReadAbort(query, x.body.data)
	if abort.IsZero() {
		return nil
	}
	abort.Model = x.routing.parsed.Model
	x.p.aborts.Add(abort)
	if x.p.services.AbortAtPeers == nil {
		return nil
	}
	silent := x.abortAtPeers(abort)
	if query.Get("local") == "true" || x.cfg.MaxActive == 0 && x.cfg.SessionWait == 0 {
		return nil
	}
	for _, node := range silent {
		missed = append(missed, EngineResult{
			Node: node, OfNode: true,
			Error: "another node has not confirmed the abort, so requests that wait there may still start; ?local=true leaves it out",
		})
	}
	return missed
}

// abortAtPeers returns the nodes that have not confirmed all of an abort, sorted by name.
func (x *admission) abortAtPeers(abort control.Abort) (silent []string) {
	rest := abort.Requests
	for first := true; first || len(rest) > 0; first = false {
		n := min(len(rest), abortKeysPerMessage)
		abort.Requests = rest[:n]
		rest = rest[n:]
		message, _ := json.Marshal(abort) // numbers and a string: can't fail
		silent = append(silent, x.p.services.AbortAtPeers(x.client.r.Context(), message)...)
	}
	slices.Sort(silent)
	return slices.Compact(silent)
}

// HandleAbort takes a message of another node's Services.AbortAtPeers, and reports whether it was readable.
func (p *Proxy) HandleAbort(message []byte) bool {
	var abort control.Abort
	if json.Unmarshal(message, &abort) != nil {
		return false
	}
	p.aborts.Add(abort)
	return true
}

package proxy

import (
	"context"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/timing"
	"kvca/router"
)

const (
	// abortKeysPerMessage keeps an abort that goes to peers below 32 KiB.
	abortKeysPerMessage = 1024
	// maxAbortWait bounds a command's wait for the end of the requests that it has aborted.
	maxAbortWait = 30 * time.Second
)

// errAborted has a status that the vendors' clients do not repeat.
var errAborted = &apierror.Error{
	Status: http.StatusGone, Code: "request_aborted",
	Message: "A control request, such as /abort_request, has aborted this request.",
}

// abortState is what a request knows of the node's aborts.
type abortState struct {
	seen    uint64 // the number of the last one that it has looked at
	aborted bool
}

// abortTarget is what the aborts that the request has not looked at may know it by.
func (x *admission) abortTarget() backend.AbortTarget {
	r := &x.routing
	return backend.AbortTarget{Arrival: x.abort.seen, Model: r.request.Model, IDs: [...]string{x.client.id, r.parsed.RequestID, r.parsed.RID}}
}

// isAborted reports whether an abort has ended the request since it arrived. Waiters ask, and so does each
// routing, so that no retry starts what an engine has aborted.
func (x *admission) isAborted() bool {
	s, last := &x.abort, x.p.aborts.Last()
	if s.aborted || last == s.seen || x.routing.request.Work == router.WorkNone {
		return s.aborted
	}
	s.aborted = x.p.hasAborted(new(x.abortTarget()))
	if !s.aborted {
		s.seen = last
	}
	return s.aborted
}

func (p *Proxy) hasAborted(t *backend.AbortTarget) bool {
	return p.aborts.Ended(t, func(model string) bool {
		return model == t.Model || p.pool.SlotSharing(model).Pool == p.pool.SlotSharing(t.Model).Pool
	})
}

// readAbort returns the requests that a command ends.
func (x *admission) readAbort(command *control.Command) (abort control.Abort) {
	if command.ReadAbort != nil {
		abort = command.ReadAbort(x.client.r.URL.Query(), x.body.data)
		abort.Model = x.routing.parsed.Model
	}
	return abort
}

// sendAbort calls send, which gives the engines a command, and ends the requests that it aborts on all nodes. Those
// that wait in the gateway end before the engines get it, or the room that the engines free would let them in. Those
// that run end afterwards, unless no engine has taken the command. The results have a failure for each node that may
// still hold some.
func (x *admission) sendAbort(abort control.Abort, send func() []EngineResult) []EngineResult {
	if abort.IsZero() {
		return send()
	}
	x.p.addAbort(abort)
	silent := x.abortAtPeers(abort)
	results := send()
	if slices.ContainsFunc(results, func(r EngineResult) bool { return r.Success }) {
		results = append(results, x.endRunning(silent)...)
	}
	if x.client.r.URL.Query().Get("local") == "true" || x.cfg.MaxActive == 0 && x.cfg.SessionWait == 0 {
		return results
	}
	for _, node := range silent {
		results = append(results, EngineResult{
			Node: node, OfNode: true,
			Error: "another node has not confirmed the abort, so requests that wait there may still start; ?local=true leaves it out",
		})
	}
	return results
}

// endRunning returns when no aborted request runs at an engine any longer, on any node but the silent ones. After
// maxAbortWait it returns a failure for each node that has some. A client that leaves does not stop it.
func (x *admission) endRunning(silent []string) (missed []EngineResult) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.client.r.Context()), maxAbortWait)
	defer cancel()
	var pending []string
	for first := true; (first || len(pending) > 0) && timing.Sleep(ctx, control.PollGap); first = false {
		pending = slices.DeleteFunc(x.p.tellPeers(ctx, commandMessage{Poll: true}), func(node string) bool { return slices.Contains(silent, node) })
		if !x.p.enforcer.Poll(x.p.pool, x.p.hasAborted) {
			pending = append(pending, x.cfg.Node)
		}
	}
	for _, node := range pending {
		missed = append(missed, EngineResult{Node: node, OfNode: true, Error: "some aborted requests of a node still run; send the command again"})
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
		silent = append(silent, x.p.tellPeers(x.client.r.Context(), commandMessage{Abort: abort})...)
	}
	slices.Sort(silent)
	return slices.Compact(silent)
}

func (p *Proxy) addAbort(abort control.Abort) {
	p.enforcer.Begin()
	p.aborts.Add(abort)
	p.turns.Wake()
}

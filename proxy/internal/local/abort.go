package local

import (
	"context"
	"slices"
	"time"

	"kvca/proxy/internal/control"
	"kvca/proxy/timing"
)

const (
	// abortKeysPerMessage keeps an abort that goes to peers below 32 KiB.
	abortKeysPerMessage = 1024
	// maxAbortWait bounds a command's wait for the end of the requests that it has aborted.
	maxAbortWait = 30 * time.Second
)

// readAbort returns the requests that a command ends.
func (h *handler) readAbort(command *control.Command) (abort control.Abort) {
	if command.ReadAbort != nil {
		abort = command.ReadAbort(h.call.Client.Request.URL.Query(), h.call.Body.Data)
		abort.Model = h.prompt.Parsed.Model
	}
	return abort
}

// sendAbort calls send, which gives the engines a command, and ends the requests that it aborts on all nodes. Those
// that wait in the gateway end before the engines get it, or the room that the engines free would let them in. Those
// that run end afterwards, unless no engine has taken the command. The results have a failure for each node that may
// still hold some.
func (h *handler) sendAbort(abort control.Abort, send func() []control.Result) []control.Result {
	if abort.IsZero() {
		return send()
	}
	h.service.addAbort(abort)
	silent := h.abortAtPeers(abort)
	results := send()
	if slices.ContainsFunc(results, func(r control.Result) bool { return r.Success }) {
		results = append(results, h.endRunning(silent)...)
	}
	if h.call.Client.Request.URL.Query().Get("local") == "true" || h.call.Config.MaxActive == 0 && h.call.Config.SessionWait == 0 {
		return results
	}
	for _, node := range silent {
		results = append(results, control.Result{
			Node: node, OfNode: true,
			Error: "another node has not confirmed the abort, so requests that wait there may still start; ?local=true leaves it out",
		})
	}
	return results
}

// endRunning returns when no aborted request runs at an engine any longer, on any node but the silent ones. After
// maxAbortWait it returns a failure for each node that has some. A client that leaves does not stop it.
func (h *handler) endRunning(silent []string) (missed []control.Result) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.call.Client.Request.Context()), maxAbortWait)
	defer cancel()
	var pending []string
	for first := true; (first || len(pending) > 0) && timing.Sleep(ctx, control.PollGap); first = false {
		pending = slices.DeleteFunc(h.service.tellPeers(ctx, commandMessage{Poll: true}), func(node string) bool { return slices.Contains(silent, node) })
		if !h.call.Env.Enforcer.Poll(h.call.Env.Pool, h.call.Env.HasAborted) {
			pending = append(pending, h.call.Config.Node)
		}
	}
	for _, node := range pending {
		missed = append(missed, control.Result{Node: node, OfNode: true, Error: "some aborted requests of a node still run; send the command again"})
	}
	return missed
}

// abortAtPeers returns the nodes that have not confirmed all of an abort, sorted by name.
func (h *handler) abortAtPeers(abort control.Abort) (silent []string) {
	rest := abort.Requests
	for first := true; first || len(rest) > 0; first = false {
		n := min(len(rest), abortKeysPerMessage)
		abort.Requests = rest[:n]
		rest = rest[n:]
		silent = append(silent, h.service.tellPeers(h.call.Client.Request.Context(), commandMessage{Abort: abort})...)
	}
	slices.Sort(silent)
	return slices.Compact(silent)
}

func (s *Service) addAbort(abort control.Abort) {
	s.env.Enforcer.Begin()
	s.env.Aborts.Add(abort)
	s.env.Waiting.Wake()
	for _, b := range s.env.Pool.Backends() {
		b.AbortWaiting(s.env.HasAborted)
	}
}

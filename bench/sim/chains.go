package sim

import (
	"slices"

	"kvca/bench/trace"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
	sessions "kvca/state/session"
)

// unitBytes is how many bytes of CBR one name of the trace stands for.
const unitBytes = trace.UnitTokens * trace.BytesPerToken

// maxMarks is how many marks the product's hasher keeps of one request.
const maxMarks = 8

// routerRequest is what the product's router is asked for a request of the trace. The chain
// is the trace's own, so it has no room to append to.
func routerRequest(r *trace.Request) *router.Request {
	phase := cbr.Bootstrap
	if r.FollowUp {
		phase = cbr.FollowUp
	}
	return &router.Request{
		Model: model, Phase: phase, Chain: slices.Clip(r.Names), Marks: marksOf(r.Marks, unitBytes),
		Bytes: int64(r.PromptTokens) * trace.BytesPerToken,
	}
}

// sessionOf is the session that the proxy would find: an agent's by its headers, a long
// conversation's by its opening.
func sessionOf(j *job) router.Session {
	r := j.request
	const opening = router.MinSessionBytes / unitBytes
	switch {
	case r.Agent != 0:
		return router.Session{Key: sessions.Key(r.Agent), Parent: sessions.Key(r.Parent), Agent: true}
	case len(r.Names) < opening:
		return router.Session{}
	case r.Marks == nil: // the trace knows neither messages nor conversations
		return router.Session{Key: sessions.Key(r.Names[opening-1])}
	}
	return router.Session{Key: conversationOf(j)}
}

// model is the one model that is served.
const model = "m"

// marksOf are the last marks of a request, without those at a block's end, where
// the product sets none.
func marksOf(marks []trace.Mark, blockSize int) []chain.Mark {
	var list []chain.Mark
	for _, m := range marks {
		if bytes := m.Tokens * trace.BytesPerToken; bytes%blockSize != 0 {
			list = append(list, chain.Mark{Bytes: int64(bytes), Hash: m.Name})
		}
	}
	return list[max(len(list)-maxMarks, 0):]
}

// conversationOf is the name that the proxy would derive from the first message.
func conversationOf(j *job) sessions.Key { return sessions.Key(j.session.number + 1) }

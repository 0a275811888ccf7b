package sim

import (
	"slices"

	"kvca/bench/trace"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ring"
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
	if r.Agent != 0 {
		return router.Session{Key: sessions.Key(r.Agent), Parent: sessions.Key(r.Parent), Agent: true}
	}
	openingBytes := 0
	if opening := j.opening(); opening != nil {
		openingBytes = opening.PromptTokens * trace.BytesPerToken
	}
	return router.Session{Key: router.UnnamedSessionKey(j.conversation, r.Names, openingBytes, unitBytes)}
}

// openingsOf returns, for each request of a session, the one that ends with its conversation's first message.
func openingsOf(requests []trace.Request) []*trace.Request {
	openings := make([]*trace.Request, len(requests))
	for i := range requests {
		r := &requests[i]
		openings[i] = r
		if r.After >= 0 && continues(r, &requests[r.After]) {
			openings[i] = openings[r.After]
		}
	}
	return openings
}

// continues reports whether r is a later turn of before's conversation.
func continues(r, before *trace.Request) bool {
	n := len(before.Names)
	extends := n > 0 && n <= len(r.Names) && r.Names[n-1] == before.Names[n-1]
	return r.Agent == before.Agent && (r.FollowUp || extends)
}

// opening returns the first request of j's conversation. It is nil in a trace of single requests that
// knows no messages.
func (j *job) opening() *trace.Request {
	if len(j.session.Requests) == 1 && j.request.Marks == nil {
		return nil
	}
	return j.session.openings[j.index]
}

// conversationOf names a conversation by its tenant and its first message, so that two with the same
// beginning have one name. Where the trace does not show that message, a long prompt's beginning stands for it.
func conversationOf(j *job, t Tenant) sessions.Key {
	const longUnits = router.MinSessionBytes / unitBytes
	name := j.session.number
	switch opening := j.opening(); {
	case opening == nil && len(j.request.Names) >= longUnits:
		name = j.request.Names[longUnits-1]
	case opening == nil:
	case len(opening.Marks) > 0:
		name = opening.Marks[len(opening.Marks)-1].Name
	case len(opening.Names) > 0:
		name = ring.Mix(opening.Names[len(opening.Names)-1]) + uint64(opening.PromptTokens)
	}
	return sessions.Key(ring.Mix(name ^ uint64(sessions.NameKey(t.Name))))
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

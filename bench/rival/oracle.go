package rival

// oracle knows what no router can: the engines' profiles and caches as they are, every request on
// its way or at work, and the length of every answer, at once and whatever the number of gateways.
// It chooses the backend where the request adds the least time to its own answer and to the others':
//
//	the wait for prefills ahead of it, and for room in the batch
//	+ its own prefill x (reuse + the requests that this stalls)
//	+ its own steps of decoding
//	+ what it and each other request add to the steps that they share
//
// It does not know the requests to come, so a router may beat it by a little.
type oracle struct {
	// reuse is how many times a prefill counts on an idle engine. It stands for the requests to come:
	// a second copy of a prompt evicts what they would hit, and they wait behind its prefill.
	reuse float64
}

func (o oracle) choose(q *selection) int {
	return q.cheapest(func(b int) float64 {
		batch := &q.batches[b]
		prefill := batch.prefillTime(q.request.PromptTokens, q.novel(b))
		unshared := q.request.PromptTokens - q.busy[b]*q.unit
		wait := batch.prefillsAhead() + batch.waitForRoom(q.loads[b].blocks*q.unit+unshared)
		return wait + prefill*(o.reuse+float64(len(batch.sequences))) + batch.decodeTime(q.request)
	})
}

// novel is how many tokens of the prompt a backend has to compute for it.
func (q *selection) novel(b int) int {
	return max(0, q.request.PromptTokens-max(q.match[b], q.busy[b])*q.unit)
}

// leastTokens balances the tokens of all prompts that are not yet answered whole,
// cached or not.
type leastTokens struct{}

func (leastTokens) choose(q *selection) int {
	return q.cheapest(func(b int) float64 { return float64(q.loads[b].prompt) })
}

package rival

// oracle knows what no router can: the engines' caches as they are, and every
// request on its way or at work, at once and whatever the number of gateways. It
// chooses the lowest
//
//	load + factor x novel
//
// in tokens, where load is what requests without their first token had to compute
// and a weight for each active request, and novel is what of the prompt the engine
// neither holds nor has been sent.
//
// Nothing near it was found to be better: with factors from 2 to 8 and weights
// from 32 to 2,048 tokens a request, eight 70B engines had mean times to the first
// token within 3 % of each other on Mooncake's conversations, and within 4 % either
// way on agents' sessions (one seed).
type oracle struct{ factor, perRequest float64 }

func (o oracle) choose(q *selection) int {
	return q.cheapest(func(b int) float64 {
		l := &q.loads[b]
		return float64(l.prefill) + o.perRequest*float64(l.requests) + o.factor*float64(q.novel(b))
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

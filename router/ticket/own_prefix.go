package ticket

// OwnPrefix is the beginning of a prompt that earlier requests have brought to its backend. Hashes include the cache salt, so those
// requests had the same salt. The zero value is a prompt of which the backend has had nothing.
type OwnPrefix struct {
	// tokens is exact if isCounted, and else an estimate by the model's usual bytes per token.
	tokens    int64
	isCounted bool
	share     float64 // of the prompt's bytes
}

// OwnPrefix returns what was known of the prompt before this request. Call it before Account.
func (t *Ticket) OwnPrefix() OwnPrefix {
	if t.Prefill != nil {
		return t.Prefill.OwnPrefix()
	}
	r := &t.reach
	if r.SentHere >= r.Seen {
		for _, hash := range [...]uint64{t.locations.mark, r.TurnHash} { // the same prompt, or the conversation's previous turn
			if tokens, _ := t.issuer.counts.get(hash); tokens > 0 {
				return OwnPrefix{tokens: tokens, isCounted: true}
			}
		}
	}
	if r.SentHere == 0 {
		return OwnPrefix{}
	}
	return OwnPrefix{tokens: int64(float64(r.SentHere) / t.model.BytesPerToken()), share: float64(r.SentHere) / float64(t.bytes)}
}

// IsEmpty reports whether the backend has had nothing of the prompt.
func (p OwnPrefix) IsEmpty() bool { return p == OwnPrefix{} }

// Tokens returns the length of the prefix, given the engine's count of the whole prompt. Without an exact count it is the lower of two
// estimates. The prefix's share of the prompt would not be enough, since a client can raise that by appending text with many tokens.
func (p OwnPrefix) Tokens(prompt int64) int64 {
	if p.isCounted {
		return min(p.tokens, prompt)
	}
	return min(p.tokens, int64(p.share*float64(prompt)))
}

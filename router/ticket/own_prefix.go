package ticket

// OwnPrefix is the prefix of a prompt that earlier requests have sent to the same backend. Block hashes include the
// cache salt, so those requests had the same salt. The zero value means that the backend has received no part of the
// prompt.
type OwnPrefix struct {
	// tokens is an engine's count if isCounted is true. Otherwise it is estimated from the model's average bytes per
	// token.
	tokens    int64
	isCounted bool
	share     float64 // the prefix as a fraction of the prompt's bytes
}

// OwnPrefix returns the prefix that the backend had received before this request. Call it before Account, which records
// this request's own token count.
func (t *Ticket) OwnPrefix() OwnPrefix {
	if t.Prefill != nil {
		return t.Prefill.OwnPrefix()
	}
	r := &t.reach
	if r.SentHere >= r.Seen {
		// Look for a count of the same prompt, or of the conversation's previous turn.
		for _, hash := range [...]uint64{t.locations.mark, r.TurnHash} {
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

// IsEmpty reports whether the backend has received no part of the prompt.
func (p OwnPrefix) IsEmpty() bool { return p == OwnPrefix{} }

// Tokens returns the length of the prefix, given the engine's count for the whole prompt. Without an exact count, it
// returns the lower of two estimates. The estimate from the prefix's share of the prompt is not safe alone, because a
// client can inflate it by appending text with many tokens per byte.
func (p OwnPrefix) Tokens(prompt int64) int64 {
	if p.isCounted {
		return min(p.tokens, prompt)
	}
	return min(p.tokens, int64(p.share*float64(prompt)))
}

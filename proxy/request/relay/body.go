package relay

import (
	"encoding/json"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/stored"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// adaptBody makes the last edits to an attempt's body: those that depend on what backend b accepts,
// and on how it separates tenants.
func (t *Try) adaptBody(body *bodyfilter.Draft, b *backend.Backend) error {
	var rules bodyfilter.Rules
	isProvider, path := b.IsProvider(), t.Call.Client.Endpoint.Path
	if err := t.Call.CheckOtherModels(body.Text, b, isProvider); err != nil {
		return err
	}
	if t.isProvider = isProvider; isProvider {
		rules = t.Call.ProviderRules()
	} else {
		t.addedFields = t.Call.Caller.AddedFields
	}
	for i, field := range t.addedFields {
		if field != "" && b.Fields.Rejects(field, path) {
			rules.Strip = append(rules.Strip, field)
			t.addedFields[i] = ""
		}
	}
	// That service tier is meant for the gateway.
	if t.Prompt.Parsed.Flex && (!t.past.MaySendFlex() || b.Dialect().RefusesServiceTier) {
		rules.Strip = append(rules.Strip, "service_tier")
	}
	rules.Set = t.separateTenant(b, !slices.Contains(rules.Strip, "cache_salt"), !isProvider)
	if t.Call.Client.Endpoint.Style == apierror.Responses {
		t.prepareSignatures(&rules, b)
	}
	if isProvider && t.Call.Client.IsForm() {
		t.Call.HideFormUser(body)
		return nil
	}
	return apierror.FromFilter(body.Apply(&rules))
}

// prepareSignatures removes the signature from the id of the previous response, and arranges to
// sign the ids in a provider's response. See stored.Sign.
func (t *Try) prepareSignatures(rules *bodyfilter.Rules, b *backend.Backend) {
	signed := t.Prompt.Parsed.PreviousResponseID
	if id := stored.Unsigned(signed); id != signed {
		rules.Set = append(rules.Set, bodyfilter.Member{Name: "previous_response_id", Value: id})
	}
	if t.isProvider && t.Call.OwnsResponses() {
		t.signer = &stored.Signer{Tenant: t.Call.Caller.Name(), Secret: t.Call.SigningSecret(b.Secrets()[0])}
	}
}

// Target returns the path and the query that the attempt's backend gets.
func (t *Try) Target() string {
	if t.isProvider {
		return backend.ProviderTarget(t.Prompt.Target())
	}
	return t.Prompt.Target()
}

// separateTenant isolates the tenant's prompts from other tenants' prompts in b's cache, where a
// salt alone does not. It returns the fields that tell b to do so, and limits the cached tokens
// that the response will show. getsSalt is false if the salt is removed for b, and takesFields is
// false if the caller can't add any.
func (t *Try) separateTenant(b *backend.Backend, getsSalt, takesFields bool) (fields []bodyfilter.Member) {
	c, e, d := t.Call, t.Call.Client.Endpoint, b.Dialect()
	if !c.IsKeptApart() || !e.Computes && !e.HasResponseID {
		return nil
	}
	store := b.Reported().SaltlessStore
	losesSalt := !getsSalt || slices.Contains(b.Reported().Properties.IgnoresSaltAt, e.Path)
	if d.UsesCacheSalt && !losesSalt && store == dialect.NoSaltlessStore || !c.SharesBackend(b) {
		return nil
	}
	own := t.Reservation.Ticket.OwnPrefix()
	if !e.PromptOnly {
		c.Record.OwnPrefix = &own
		t.countLimit = answer.NewCountLimit(own.Tokens)
	}
	takesFields = takesFields && e.CBR != cbr.Other && e.Computes
	if takesFields && d.CacheSwitch != "" && own.IsEmpty() {
		return []bodyfilter.Member{{Name: d.CacheSwitch, Value: "false", Raw: true}}
	}
	if store == dialect.LMCache && takesFields && !losesSalt && !t.hasOwnTransfer() {
		// Strings can't fail to encode.
		tags, _ := json.Marshal(map[string]string{dialect.LMCacheTag: c.CacheTag(t.Prompt.Parsed.CacheSalt)})
		return []bodyfilter.Member{{Name: "kv_transfer_params", Value: string(tags), Raw: true}}
	}
	if e.AcceptsCacheSalt() && (losesSalt || store != dialect.NoSaltlessStore) {
		b.UnsaltedPaths.Add(e.Path)
	}
	return nil
}

// separateSubrequests is separateTenant for disaggregated prefill, whose subrequests need
// kv_transfer_params for the transfer itself.
func (t *Try) separateSubrequests() {
	for _, part := range [...]*ticket.Ticket{t.Reservation.Ticket, t.Reservation.Ticket.Prefill} {
		if part == nil {
			continue
		}
		if b := t.Call.Env.Pool.Of(part.Backend); b != nil {
			t.separateTenant(b, true, false)
		}
	}
}

// hasOwnTransfer reports whether a trusted client has sent its own parameters for a KV transfer,
// which reach the engine as they are.
func (t *Try) hasOwnTransfer() bool {
	return t.Call.Caller.Trusted && kvtransfer.HasFields(t.Call.Body.Text)
}

// Take returns the next piece of the response that the client may have. See answer.Reader.Take.
func (t *Try) Take() (piece []byte) {
	a := t.Outcome.Answer
	if t.countLimit == nil {
		piece = a.Take()
	} else {
		piece = t.countLimit.Take(a)
	}
	if t.signer == nil || !a.Success {
		return piece
	}
	return t.signer.Sign(piece, a.Err != nil, a.ResponseID, stored.Unsigned(t.Prompt.Parsed.PreviousResponseID))
}

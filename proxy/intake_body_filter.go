package proxy

import (
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/stored"
	"kvca/state/cbr"
)

// filterBody removes an untrusted client's steering fields and the configured system lines, and sets
// the tenant's cache salt. It runs before the prompt is read, so the hashes are those of what backends get.
func (call *call) filterBody() error {
	rules := call.caller.filterRules(&call.client)
	if rules == nil && len(call.cfg.DropSystemLines) == 0 || len(call.body.data) == 0 || call.client.isForm() {
		return nil // no engine parses a form as JSON
	}
	if err := call.body.bookCopies(2 * len(call.body.data)); err != nil { // one for the rules, one for the lines
		return err
	}
	defer call.body.releaseCopies()
	body, refused, err := rules.Apply(call.body.data)
	switch {
	case err != nil:
		return apierror.FromFilter(err)
	case refused != "":
		return apierror.Forbidden("field_not_allowed", "The field "+apierror.Quote(refused)+" steers the engine and is not allowed here. Leave it out.", refused)
	}
	if call.client.endpoint.cbr == cbr.Generate && len(body) < len(call.body.data) && hasPrompt(call.body.data) && !hasPrompt(body) {
		return apierror.Forbidden("field_not_allowed", "The field \"input_ids\" is not allowed here, because of --steering. Send the prompt as text, or as a trusted client.", "input_ids")
	}
	if len(call.cfg.DropSystemLines) > 0 && call.client.endpoint.cbr != cbr.Other {
		body = bodyfilter.DropSystemLines(body, call.cfg.DropSystemLines)
	}
	if len(body) > 0 && &body[0] != &call.body.data[0] {
		return call.body.replace(body)
	}
	return nil
}

// hasPrompt reports whether a body for /generate has a prompt, as text or as tokens.
func hasPrompt(body []byte) bool {
	prompts, _ := bodyfilter.Find(body, "text", "inputs", "input_ids") // the filter has accepted the syntax
	return len(prompts) > 0
}

// filterRules are the rules for this request, nil for none.
func (cl *caller) filterRules(c *client) *bodyfilter.Rules {
	var r bodyfilter.Rules
	if !cl.trusted {
		r.Strip, r.Refuse = c.cfg.Steering.Strip, c.cfg.Steering.Refuse
	}
	if cl.tenant != nil && cl.tenant.CacheSalt != "" && c.endpoint.acceptsCacheSalt() {
		r.Set = append(r.Set, bodyfilter.Member{Name: "cache_salt", Value: cl.tenant.CacheSalt})
	}
	if cl.tenant != nil && c.endpoint.cbr == cbr.Responses {
		r.Set = append(r.Set, bodyfilter.Member{Name: "request_id", Value: stored.NewID(c.cfg.Key, cl.name())})
	}
	if len(r.Strip) == 0 && len(r.Refuse) == 0 && len(r.Set) == 0 {
		return nil
	}
	return &r
}

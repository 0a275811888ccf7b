package intake

import (
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/stored"
	"kvca/state/cbr"
)

// filterBody removes an untrusted client's steering fields and the configured system lines, and sets
// the tenant's cache salt. It runs before the prompt is read, so the hashes are those of what backends get.
func (call *Call) filterBody() error {
	rules := call.Caller.filterRules(&call.Client)
	if rules == nil && len(call.Config.DropSystemLines) == 0 || len(call.Body.Data) == 0 || call.Client.IsForm() {
		return nil // no engine parses a form as JSON
	}
	if err := call.Body.BookCopies(2 * len(call.Body.Data)); err != nil { // one for the rules, one for the lines
		return err
	}
	defer call.Body.ReleaseCopies()
	body, refused, err := rules.Apply(call.Body.Data)
	switch {
	case err != nil:
		return apierror.FromFilter(err)
	case refused != "":
		return apierror.Forbidden("field_not_allowed", "The field "+apierror.Quote(refused)+" steers the engine and is not allowed here. Leave it out.", refused)
	}
	if call.Client.Endpoint.CBR == cbr.Generate && len(body) < len(call.Body.Data) && hasPrompt(call.Body.Data) && !hasPrompt(body) {
		return apierror.Forbidden("field_not_allowed", "The field \"input_ids\" is not allowed here, because of --steering. Send the prompt as text, or as a trusted client.", "input_ids")
	}
	if len(call.Config.DropSystemLines) > 0 && call.Client.Endpoint.CBR != cbr.Other {
		body = bodyfilter.DropSystemLines(body, call.Config.DropSystemLines)
	}
	if len(body) > 0 && &body[0] != &call.Body.Data[0] {
		return call.Body.Replace(body)
	}
	return nil
}

// hasPrompt reports whether a body for /generate has a prompt, as text or as tokens.
func hasPrompt(body []byte) bool {
	prompts, _ := bodyfilter.Find(body, "text", "inputs", "input_ids") // the filter has accepted the syntax
	return len(prompts) > 0
}

// filterRules are the rules for this request, nil for none.
func (cl *Caller) filterRules(c *Client) *bodyfilter.Rules {
	var r bodyfilter.Rules
	if !cl.Trusted {
		r.Strip, r.Refuse = c.Config.Steering.Strip, c.Config.Steering.Refuse
	}
	if cl.Tenant != nil && cl.Tenant.CacheSalt != "" && c.Endpoint.AcceptsCacheSalt() {
		r.Set = append(r.Set, bodyfilter.Member{Name: "cache_salt", Value: cl.Tenant.CacheSalt})
	}
	if cl.Tenant != nil && c.Endpoint.CBR == cbr.Responses {
		r.Set = append(r.Set, bodyfilter.Member{Name: "request_id", Value: stored.NewID(c.Config.Key, cl.Name())})
	}
	if len(r.Strip) == 0 && len(r.Refuse) == 0 && len(r.Set) == 0 {
		return nil
	}
	return &r
}

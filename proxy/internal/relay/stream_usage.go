package relay

import (
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/prompt"
	"kvca/router"
)

// prepareUsage makes the body ask for its stream's usage if that is wanted at b, and else leaves it as the client wrote
// it. b may be nil. Call it before the attempt is counted. The error is a 503.
func (t *Try) prepareUsage(b *backend.Backend) error {
	body := &t.Call.Body
	if !wantsUsage(t.Prompt, b) || !t.past.MayAskForUsage() {
		return body.RestoreStreamOptions()
	}
	t.askedUsage = body.AskForUsage(t.Prompt.Parsed.HasStreamOptions, t.Call.Record.Attempts > 0)
	return nil
}

// wantsUsage reports whether the prompt's stream would have no usage, and every engine that may get this attempt takes
// the question for it.
func wantsUsage(p *prompt.Prompt, b *backend.Backend) bool {
	c := p.Call
	takes := func(b *backend.Backend) bool { return b != nil && b.Dialect().CountsIfAsked(c.Client.Endpoint.Path) }
	if !p.Parsed.Stream || p.Parsed.IncludeUsage || c.Config.KeepStreamOptions || c.Client.IsForm() || !takes(b) {
		return false
	}
	mayGoElsewhere := c.OutOfReach != nil && c.Config.PickerFallbacks > 0
	return !mayGoElsewhere || !slices.ContainsFunc(p.CurrentBackends(), func(other *router.Backend) bool { return !takes(c.Env.Pool.Of(other)) })
}

// AnswerAPI says how the attempt's response is to be read.
func (t *Try) AnswerAPI() answer.API {
	api := t.Call.Client.Endpoint.API().At(t.Outcome.Source)
	api.HidesUsage = t.askedUsage
	return api
}

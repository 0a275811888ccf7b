package proxy

import (
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/router"
)

const (
	// refusedKeyTime is how long requests avoid a backend that has refused their credentials.
	refusedKeyTime = 10 * time.Second
	// shortContextTime is how long after a refusal for length prompts are compared with that context.
	shortContextTime = 10 * time.Minute
)

// noteRefusal tells the pool of a loop, a missing model or path, or a refused key. It reports whether
// that is a reason to try another backend.
func (f *reporter) noteRefusal(b *backend.Backend, resp *http.Response) bool {
	switch model, e := f.prompt.parsed.Model, f.call.client.endpoint; {
	case model != "" && backend.LacksModel(resp, model):
		b.ReportMissingModel(model)
		return true
	case !e.hasResponseID && backend.LacksPath(resp):
		f.call.env.Pool.ReportMissingPath(b.Facts(), e.path)
		return true
	case resp.StatusCode == http.StatusUnauthorized,
		resp.StatusCode == http.StatusForbidden && !b.HasServed(): // else a filter may object to this prompt alone
		return f.noteRefusedKey(b, resp.StatusCode)
	case resp.StatusCode == http.StatusLoopDetected:
		b.ReportLoop()
	}
	return false
}

// noteCause tells the pool why an engine has refused the request, so that later ones are spared that.
// Call it once for an outcome's Cause.
func (f *reporter) noteCause(o *attempt.Outcome) {
	switch {
	case o.Source == nil:
	case o.Cause == backend.QueueFull:
		o.Source.ReportFullQueue(f.call.client.credentialScope())
	case o.Cause == backend.Paused:
		o.Source.SuspectPause()
	case o.Cause == backend.NoSuchRank && o.Answer != nil:
		o.Source.ReportRankRefusal(o.Answer.ErrorText)
	case o.Cause == backend.TooLong:
		f.avoidShortContext(o.Source.Facts())
	}
}

// noteRefusedKey keeps requests with the same credentials from the backend for a while. It reports
// whether this request should move on: not if the key was the client's own.
func (f *reporter) noteRefusedKey(b *backend.Backend, status int) bool {
	pool := f.call.env.Pool
	scope := f.call.client.credentialScope()
	pool.Avoid(b.Facts(), scope, refusedKeyTime)
	clientsKey := slices.ContainsFunc(keyHeaders, func(name string) bool { return f.call.client.r.Header[name] != nil })
	if clientsKey && !b.HasKey() {
		return false
	}
	b.ReportRefusedKey(scope.Path, status)
	if b.HasKey() || f.call.caller.tenant != nil {
		return true
	}
	refusing := pool.Avoided(scope)
	return slices.ContainsFunc(f.prompt.currentBackends(), func(facts *router.Backend) bool {
		other := pool.Of(facts)
		return other != nil && other.HasServed() && !slices.Contains(refusing, facts)
	})
}

// avoidShortContext keeps prompts that are clearly too long from a backend that has refused one, if
// another has a longer context.
func (f *reporter) avoidShortContext(refusing *router.Backend) {
	length := f.prompt.contextLength(refusing)
	if length > 0 && slices.ContainsFunc(f.prompt.currentBackends(), func(b *router.Backend) bool { return f.prompt.contextLength(b) > length }) {
		f.call.env.Pool.Avoid(refusing, backend.Scope{LongPrompts: f.prompt.request.Model}, shortContextTime)
	}
}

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
	// maxBytesPerToken is more bytes of CBR than a token of ordinary text has.
	maxBytesPerToken = 6
)

// noteRefusal tells the pool of a loop, a missing model or path, or a refused key. It reports whether
// that is a reason to try another backend.
func (x *admission) noteRefusal(b *backend.Backend, resp *http.Response) bool {
	switch model, e := x.routing.parsed.Model, x.client.endpoint; {
	case model != "" && backend.LacksModel(resp, model):
		b.ReportMissingModel(model)
		return true
	case !e.hasResponseID && backend.LacksPath(resp):
		x.p.pool.ReportMissingPath(b.Facts(), e.path)
		return true
	case resp.StatusCode == http.StatusUnauthorized,
		resp.StatusCode == http.StatusForbidden && !b.HasServed(): // else a filter may object to this prompt alone
		return x.noteRefusedKey(b, resp.StatusCode)
	case resp.StatusCode == http.StatusLoopDetected:
		b.ReportLoop()
	}
	return false
}

// noteCause tells the pool why an engine has refused the request, so that later ones are spared that.
// Call it once for an outcome's Cause.
func (x *admission) noteCause(o *attempt.Outcome) {
	switch {
	case o.Source == nil:
	case o.Cause == backend.QueueFull:
		o.Source.ReportFullQueue(x.routing.credentialScope())
	case o.Cause == backend.Paused:
		o.Source.SuspectPause()
	case o.Cause == backend.NoSuchRank && o.Answer != nil:
		o.Source.ReportRankRefusal(o.Answer.ErrorText)
	case o.Cause == backend.TooLong:
		x.routing.avoidShortContext(o.Source.Facts())
	}
}

// noteRefusedKey keeps requests with the same credentials from the backend for a while. It reports
// whether this request should move on: not if the key was the client's own.
func (x *admission) noteRefusedKey(b *backend.Backend, status int) bool {
	r, pool := &x.routing, x.p.pool
	scope := r.credentialScope()
	pool.Avoid(b.Facts(), scope, refusedKeyTime)
	clientsKey := slices.ContainsFunc(keyHeaders, func(name string) bool { return x.client.r.Header[name] != nil })
	if clientsKey && !b.HasKey() {
		return false
	}
	b.ReportRefusedKey(scope.Path, status)
	if b.HasKey() || x.caller.tenant != nil {
		return true
	}
	refusing := pool.Avoided(scope)
	return slices.ContainsFunc(r.backends, func(facts *router.Backend) bool {
		other := pool.Of(facts)
		return other != nil && other.HasServed() && !slices.Contains(refusing, facts)
	})
}

// requireLongerContext handles a refusal for length. If a backend with a longer context can take the
// request, it excludes all others and returns true.
func (r *routing) requireLongerContext(refusing *router.Backend) bool {
	length := r.contextLength(refusing)
	if length == 0 {
		return false
	}
	short := slices.DeleteFunc(slices.Clone(r.backends), func(b *router.Backend) bool { return r.contextLength(b) > length })
	short = r.replaceable(short...)
	if !slices.Contains(short, refusing) {
		return false
	}
	r.request.Tried = append(r.request.Tried, refusing)
	for _, b := range short {
		r.ruleOut(b, excludedTooShort)
	}
	r.readFleet()
	return true
}

// avoidShortContext keeps prompts that are clearly too long from a backend that has refused one, if
// another has a longer context.
func (r *routing) avoidShortContext(refusing *router.Backend) {
	length := r.contextLength(refusing)
	if length > 0 && slices.ContainsFunc(r.backends, func(b *router.Backend) bool { return r.contextLength(b) > length }) {
		r.models.pool.Avoid(refusing, backend.Scope{LongPrompts: r.request.Model}, shortContextTime)
	}
}

// exceedsContext reports whether the prompt is clearly too long for b. The engine judges near cases.
func (r *routing) exceedsContext(b *router.Backend) bool {
	length := r.contextLength(b)
	return len(r.request.Chain) > 0 && length > 0 && r.request.Bytes/maxBytesPerToken > length
}

// contextLength is that of the request's model at a backend, in tokens; 0 if unknown.
func (r *routing) contextLength(facts *router.Backend) int64 {
	if b := r.models.pool.Of(facts); b != nil {
		return b.ContextLength(r.request.Model)
	}
	return 0
}

package proxy

import (
	"context"
	"net/http"

	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/relay"
	"kvca/proxy/request/setup"
)

// httpEntry is the entry point for the gateway's own listeners. The gateway carries the bytes, so
// only this entry point has retries, disaggregated prefill and WebSockets.
type httpEntry struct {
	request request
	out     relay.Responder
}

// ServeHTTP serves one request of a client.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d := new(httpEntry)
	upload := d.out.Open(&d.request.call, w)
	d.request.open(&p.stages, p.config(), intake.Arrival{Request: r, ResponseHeader: w.Header(), Upload: upload})
	d.request.serve(func() error { return d.request.run(r.Context(), d) }, d.out.Fail)
	d.out.Close()
}

// Trusted returns the handler for trusted clients. They need no key and may steer engines.
func (p *Proxy) Trusted() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.ServeHTTP(w, intake.WithTrust(r)) })
}

func (d *httpEntry) reply(own *intake.Reply) error { return d.out.Send(own) }

func (d *httpEntry) prepare(p *prompt.Prompt) error {
	d.request.stages.retries.CountRequest(p.Call.Record.Began)
	if err := p.Call.AcquireSocketPermit(); err != nil {
		return err
	}
	d.out.KeepStreamAlive(p, &d.request.wait)
	return nil
}

func (d *httpEntry) send(ctx context.Context, t *relay.Try) error {
	d.request.model.sender.Send(ctx, d.request.stages.splits, t)
	return nil
}

func (d *httpEntry) deliver(t *relay.Try) error { return d.out.Deliver(t) }

// CutSockets closes every WebSocket and rejects new ones. http.Server.Shutdown ignores WebSockets,
// so call this when the drain time is over, and then wait for their handlers.
func (p *Proxy) CutSockets() { p.intake.Sockets.Cut() }

// AnswersHealth reports whether a client's request for a path is a health check that the gateway
// answers itself. A path that is among Config.Paths goes to an engine.
func (p *Proxy) AnswersHealth(path string) bool {
	return setup.IsHealthPath(path) && p.config().Endpoints[path] == nil
}

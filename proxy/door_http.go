package proxy

import (
	"context"
	"net/http"
)

// httpDoor is the door of the gateway's own listeners. The gateway carries the bytes, so only this door has retries, splits
// and WebSockets.
type httpDoor struct {
	request request
	out     responder
}

// ServeHTTP serves one request of a client.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d := new(httpDoor)
	upload := d.out.open(&d.request.call, w)
	d.request.open(&p.stages, p.config(), arrival{request: r, responseHeader: w.Header(), upload: upload})
	d.request.serve(func() error { return d.request.run(r.Context(), d) }, d.out.fail)
	d.out.close()
}

// Trusted returns the handler for trusted clients. They need no key and may steer engines.
func (p *Proxy) Trusted() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.ServeHTTP(w, withTrust(r)) })
}

func (d *httpDoor) reply(own *localReply) error { return d.out.send(own) }

func (d *httpDoor) prepare(p *modelPrompt) error {
	d.request.stages.retries.countRequest(p.call.record.Began)
	if err := p.call.acquireSocketSlot(); err != nil {
		return err
	}
	d.out.keepStreamAlive(p)
	return nil
}

func (d *httpDoor) send(ctx context.Context, t *try) error {
	d.request.model.sender.send(ctx, d.request.stages.splits, t)
	return nil
}

func (d *httpDoor) deliver(t *try) error { return d.out.deliver(t) }

// CutSockets closes every WebSocket and refuses new ones. http.Server.Shutdown ignores WebSockets,
// so call this when the drain time is over, and then wait for their handlers.
func (p *Proxy) CutSockets() { p.intake.sockets.Cut() }

// AnswersHealth reports whether a client's request for a path is a health check that the gateway answers
// itself. One that is among Config.Paths goes to an engine.
func (p *Proxy) AnswersHealth(path string) bool {
	return IsHealthPath(path) && p.config().endpoints[path] == nil
}

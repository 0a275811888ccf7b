package proxy

import (
	"context"
	"net/http"
)

// exchange is the HTTP door: it carries an admitted request to backends, and the answer to the client.
type exchange struct {
	admission
	out           responder
	hasSocketSlot bool // it counts toward Config.MaxSockets
}

// ServeHTTP serves one request of a client.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := new(exchange)
	x.out = responder{client: &x.client, w: w, rc: *http.NewResponseController(w)}
	x.open(p, client{r: r, header: w.Header(), upload: &x.out.rc})
	defer x.end()
	reply, err := x.admit()
	switch {
	case reply != nil:
		err = x.out.send(reply)
	case err == nil:
		err = x.forward(r.Context())
	}
	if err != nil {
		x.out.fail(err)
	}
}

// forward returns nil once the client has a backend's answer.
func (x *exchange) forward(ctx context.Context) error {
	x.p.retries.countRequest(x.result.Began)
	if err := x.acquireSocketSlot(); err != nil {
		return err
	}
	if x.cfg.StreamKeepalive > 0 && x.routing.parsed.Stream && x.client.endpoint.knownEvents() {
		x.out.keepalive = startKeepalive(x.out.newWriter(true), x.cfg.StreamKeepalive)
	}
	if err := x.awaitTurn(ctx); err != nil {
		return err
	}
	return x.retryLoop(ctx)
}

// end is deferred, so it also runs after a panic.
func (x *exchange) end() {
	if fault := recover(); fault != nil {
		x.out.fail(x.notePanic(fault))
	}
	x.out.keepalive.stop()
	x.releaseSocketSlot()
	x.close()
	if x.out.aborted {
		panic(http.ErrAbortHandler) // net/http cuts the connection and logs nothing
	}
}

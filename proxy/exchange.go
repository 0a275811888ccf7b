package proxy

import (
	"context"
	"net/http"
)

// exchange is the HTTP door: it carries an admitted request to backends, and the answer to the client.
type exchange struct {
	admission
	out responder
}

// ServeHTTP serves one request of a client.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := new(exchange)
	x.out = responder{client: &x.client, w: w, rc: *http.NewResponseController(w)}
	x.open(p, client{r: r, header: w.Header(), upload: &x.out.rc})
	x.serve(x.answer, x.out.fail)
	x.out.limitLastWrite(x.result.Began)
	if x.out.aborted {
		panic(http.ErrAbortHandler) // net/http cuts the connection and logs nothing
	}
}

// answer returns nil once the client has an answer.
func (x *exchange) answer() error {
	reply, err := x.admit()
	if err != nil {
		return err
	}
	if reply != nil {
		return x.out.send(reply)
	}
	return x.forward(x.client.r.Context())
}

// forward returns nil once the client has a backend's answer.
func (x *exchange) forward(ctx context.Context) error {
	x.p.retries.countRequest(x.result.Began)
	if err := x.acquireSocketSlot(); err != nil {
		return err
	}
	if x.cfg.StreamKeepalive > 0 && x.routing.parsed.Stream && x.client.endpoint.knownEvents() {
		x.out.keepalive = startKeepalive(x.out.newWriter(true), x.cfg.StreamKeepalive, x.p.Guard)
		defer x.out.keepalive.stop()
	}
	return x.retryLoop(ctx)
}

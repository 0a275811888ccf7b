package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/listen"
)

// responder writes the response of an HTTP request, and knows how far it has come.
type responder struct {
	*client
	w  http.ResponseWriter
	rc http.ResponseController

	keepalive *keepalive // nil unless a stream was asked for
	started   bool       // the status has been sent
	aborted   bool       // the connection must be cut, not ended
}

// send writes a reply, whose header is the response's own.
func (c *responder) send(reply *localReply) error {
	c.started = true
	c.w.WriteHeader(reply.Status)
	return c.newWriter(false).write(reply.Body)
}

// fail answers an error that the gateway itself makes.
func (c *responder) fail(err error) {
	inStream := c.keepalive.stop()
	fault := c.faultFor(err)
	if fault == nil || c.started {
		c.aborted = true
		return
	}
	c.status, c.code, c.started = fault.Status, fault.Code, true
	if inStream {
		c.writeErrorEvent(fault)
		return
	}
	if !c.bodyRead && c.r.ContentLength != 0 {
		c.abandonUpload()
	}
	fault.Write(c.w, c.style(), c.id)
}

// drainTime is how long net/http may read on in a body that was refused, so that
// a client which is still sending gets to see the answer.
const drainTime = 500 * time.Millisecond

// abandonUpload answers without waiting for the rest of the body.
func (c *responder) abandonUpload() {
	if c.r.ProtoMajor == 1 {
		c.header.Set("Connection", "close")
	}
	c.rc.SetReadDeadline(time.Now().Add(drainTime))
}

// limitLastWrite gives net/http its own time for the end of the response, which it writes after the handler. The
// deadline of an earlier write may have passed while the gateway waited for an engine.
func (c *responder) limitLastWrite(began time.Time) {
	now := time.Now()
	if c.r.ProtoMajor > 1 || now.Sub(began) > c.cfg.WriteIdle/10 { // else any deadline is recent
		c.rc.SetWriteDeadline(now.Add(c.cfg.WriteIdle))
	}
}

// clientWriter writes to the client. A client that takes nothing for a while is cut off by a
// deadline that each write may move.
type clientWriter struct {
	w     http.ResponseWriter
	rc    *http.ResponseController
	idle  time.Duration
	armed time.Time
	flush bool
	// disarm says whether the deadline ends the answer even while nothing is being written:
	// that of an HTTP/2 stream does.
	disarm bool

	r       *http.Request
	flushed bool               // so the headers have gone
	direct  bool               // chunks takes what is to be flushed
	chunks  listen.ChunkWriter // valid if direct
}

func (c *responder) newWriter(flush bool) *clientWriter {
	return &clientWriter{w: c.w, r: c.r, rc: &c.rc, idle: c.cfg.WriteIdle, flush: flush, disarm: c.r.ProtoMajor > 1}
}

func (c *clientWriter) write(b []byte) error {
	if c.disarm {
		defer func() {
			c.armed = time.Time{}
			c.rc.SetWriteDeadline(c.armed)
		}()
	}
	if now := time.Now(); now.Sub(c.armed) > c.idle/10 {
		c.armed = now
		c.rc.SetWriteDeadline(now.Add(c.idle))
	}
	if c.direct && c.flush {
		return c.chunks.WriteChunk(b)
	}
	if _, err := c.w.Write(b); err != nil || !c.flush {
		return err
	}
	if err := c.rc.Flush(); err != nil {
		return err
	}
	if !c.flushed {
		c.flushed = true
		c.chunks, c.direct = listen.NewChunkWriter(c.w, c.r)
	}
	return nil
}

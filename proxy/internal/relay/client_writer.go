package relay

import (
	"net/http"
	"time"

	"kvca/proxy/listen"
)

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

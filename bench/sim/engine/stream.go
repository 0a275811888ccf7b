package engine

import (
	"errors"
	"net/http"
)

// stream writes server-sent events. Each write is flushed, as a real server's are.
type stream struct {
	c     *call
	rc    *http.ResponseController
	buf   []byte
	begun bool // an event has been queued
}

// event queues one event, with a name where the API gives them names. Nothing is sent before flush.
func (st *stream) event(name string, data ...string) {
	st.begun = true
	if name != "" {
		st.buf = append(append(append(st.buf, "event: "...), name...), '\n')
	}
	st.buf = append(st.buf, "data: "...)
	for _, part := range data {
		st.buf = append(st.buf, part...)
	}
	st.buf = append(st.buf, "\n\n"...)
}

// flush sends the queued events. An injected stream fault takes effect after the first flush.
func (st *stream) flush() error {
	if len(st.buf) == 0 {
		return nil
	}
	if _, err := st.c.w.Write(st.buf); err != nil {
		return errClientGone
	}
	st.buf = st.buf[:0]
	if err := st.rc.Flush(); err != nil {
		return errClientGone
	}
	return st.c.breakStream(st)
}

// follow streams the jobs. It calls news for each job that has made progress, and news queues the
// job's events.
func (st *stream) follow(jobs []*job, news func(*job)) error {
	seen := make([]int, len(jobs))
	ended := make([]bool, len(jobs))
	err := st.c.run(jobs, func() error {
		for i, j := range jobs {
			// The engine has rejected the job for lack of cache. This error makes the handler break
			// the connection.
			if j.bad {
				return errStopped
			}
			if j.produced == seen[i] && j.done == ended[i] {
				continue
			}
			seen[i], ended[i] = j.produced, j.done
			news(j)
			if j.done {
				st.c.s.endings.finished(j.finish)
			}
		}
		return st.flush()
	})
	var api *apiError
	if errors.As(err, &api) {
		st.c.s.endings.failed.Add(1)
		return st.fail(api)
	}
	return err
}

// fail ends the stream with an error event, since its status has been sent.
func (st *stream) fail(e *apiError) error {
	// Otherwise flush would apply an injected fault, and so call fail again.
	st.c.fault = failNone
	switch {
	case e == errCoreLost:
		return st.failForLostCore()
	case st.c.s.playsSGLang():
		st.failAsSGLang(e)
	case e == errTransfer && st.c.r.URL.Path == responsesPath:
		return errBroken // vLLM has no error event here, and breaks the connection
	case st.c.anthropic:
		st.event("error", string(e.body(true)))
	default:
		st.event("", string(e.body(false)))
	}
	if err := st.flush(); err != nil {
		return err
	}
	return errEnded
}

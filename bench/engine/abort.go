package engine

const finishAbort = "abort"

// abort answers SGLang's POST /abort_request and vLLM's /abort_requests. Requests end with what they have so far, and the finish
// reason "abort". Only an abort of all requests is simulated.
func (c *call) abort() (any, error) {
	var command struct {
		All bool     `json:"abort_all"`
		IDs []string `json:"request_ids"`
	}
	if err := c.decode(&command); err != nil {
		return nil, err
	}
	if c.s.playsSGLang() && !command.All || len(command.IDs) > 0 {
		return nil, badRequest("", "an abort of single requests is not simulated: abort all")
	}
	c.s.abortAll()
	return struct{}{}, nil
}

func (s *Server) abortAll() {
	for _, r := range s.ranks {
		r.driver.abortAll()
	}
}

// abortAll ends the requests that wait or run.
func (d *driver) abortAll() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	for id, t := range d.tickets {
		d.engine.Cancel(id)
		t.abort()
	}
	clear(d.tickets)
	d.poke()
}

func (t *ticket) abort() {
	t.aborted = true
	t.done = true
	t.notify()
}

// hidesAbort reports whether a stream ends without a word of the job's abort. vLLM's does if the job has no token yet.
func (s *Server) hidesAbort(j *job) bool {
	return j.finish == finishAbort && j.produced == 0 && !s.playsSGLang()
}

// endAsAborted cuts the answer to the tokens that were generated.
func (j *job) endAsAborted() {
	end := 0
	if j.produced > 0 {
		end = min(len(j.text), j.lead+(j.produced-1)*tokenBytes)
	}
	j.text = j.text[:end]
	j.answer = message{Role: "assistant", Content: j.text}
	j.length = j.produced
	j.finish = finishAbort
}

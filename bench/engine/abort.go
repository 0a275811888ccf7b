package engine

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
	for _, r := range c.s.ranks {
		r.driver.abortAll()
	}
	return struct{}{}, nil
}

// abortAll ends the requests that wait or run.
func (d *driver) abortAll() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	for id, t := range d.tickets {
		d.engine.Cancel(id)
		t.aborted = true
		t.done = true
		select {
		case t.note <- struct{}{}:
		default:
		}
	}
	clear(d.tickets)
	d.poke()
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
	j.finish = "abort"
}

package engine

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
)

const generatePath = "/generate"

// steering is what SGLang reads of every body, whichever its API.
type steering struct {
	Stream bool   `json:"stream"`
	Rank   *int   `json:"routed_dp_rank"`
	Room   *int64 `json:"bootstrap_room"`
}

// readSteering fills c.steering, and leaves the body to be read again.
func (c *call) readSteering() error {
	raw, err := c.readBody()
	c.r.Body = io.NopCloser(bytes.NewReader(raw))
	_ = json.Unmarshal(raw, &c.steering) // the endpoint refuses a malformed body
	return err
}

// namedRank returns the rank that the request asks for, or "". SGLang ignores the header at /generate, and a prefill engine
// goes by the room unless it is told.
func (c *call) namedRank() string {
	header := c.r.Header.Get("X-Data-Parallel-Rank")
	switch {
	case header != "" && c.r.URL.Path != generatePath:
		return header
	case c.steering.Rank != nil:
		return strconv.Itoa(*c.steering.Rank)
	case c.steering.Room != nil && c.s.cfg.Transfer.Role == RolePrefill:
		return strconv.FormatInt(*c.steering.Room%int64(len(c.s.ranks)), 10)
	}
	return ""
}

// generate answers SGLang's own API, for one prompt. Each event of a stream has the whole text so far.
func (c *call) generate() error {
	var q struct {
		Text     json.RawMessage `json:"text"`
		IDs      json.RawMessage `json:"input_ids"`
		Salt     *string         `json:"cache_salt"`
		Sampling struct {
			MaxTokens *int `json:"max_new_tokens"`
		} `json:"sampling_params"`
	}
	if err := c.decode(&q); err != nil {
		return err
	}
	completion := completionRequest{sampling{MaxTokens: q.Sampling.MaxTokens, CacheSalt: q.Salt}, q.Text}
	if len(q.IDs) > 0 {
		completion.Prompt = q.IDs
	}
	jobs, _, err := c.completionJobs(&completion)
	if err != nil {
		return err
	}
	if len(jobs) > 1 {
		return badRequest("", "a batch of %d prompts is not simulated: send one", len(jobs))
	}
	id := c.id("")
	if !c.steering.Stream {
		if err := c.complete(jobs); err != nil {
			return err
		}
		return c.answer(generated(id, jobs[0]))
	}
	st := c.stream()
	if err := st.follow(jobs, func(j *job) { st.event("", encode(generated(id, j))) }); err != nil {
		return err
	}
	st.event("", "[DONE]")
	return st.flush()
}

// generated is the answer so far.
func generated(id string, j *job) any {
	j.fresh()
	var reason any
	if j.done {
		reason = map[string]string{"type": j.finish}
	}
	return struct {
		Text string         `json:"text"`
		Meta map[string]any `json:"meta_info"`
	}{j.text[:j.sent], map[string]any{
		"id": id, "finish_reason": reason, "prompt_tokens": len(j.prompt), "completion_tokens": j.produced, "cached_tokens": j.cached,
	}}
}

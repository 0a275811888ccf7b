package engine

import (
	"encoding/json"
	"strconv"
)

const (
	tokenIDsPath   = "/inference/v1/generate"
	tokenAbortPath = "/inference/v1/abort_requests"
)

// tokenIDsRequest is a request of vLLM's token API. Its output limits are in Sampling, and vLLM
// ignores top-level ones.
type tokenIDsRequest struct {
	Model         string          `json:"model"`
	RequestID     string          `json:"request_id"`
	TokenIDs      json.RawMessage `json:"token_ids"`
	Sampling      *sampling       `json:"sampling_params"`
	Stream        bool            `json:"stream"`
	StreamOptions *streamOptions  `json:"stream_options"`
	CacheSalt     *string         `json:"cache_salt"`
}

func (c *call) generateTokenIDs() error {
	var t tokenIDsRequest
	if err := c.decode(&t); err != nil {
		return err
	}
	switch {
	case t.Sampling == nil:
		return missing("sampling_params")
	case t.TokenIDs == nil:
		return missing("token_ids")
	}
	q := completionRequest{sampling: *t.Sampling, Prompt: t.TokenIDs}
	q.Model = t.Model
	q.StreamOptions = t.StreamOptions
	q.CacheSalt = t.CacheSalt
	jobs, model, err := c.completionJobs(&q)
	if err != nil {
		return err
	}
	id := c.answerID("generate-tokens-", t.RequestID, jobs)
	if t.Stream {
		return streamTokenIDs(c.stream(), id, &q, jobs)
	}
	if err := c.complete(jobs); err != nil {
		return err
	}
	choices := make([]json.RawMessage, len(jobs))
	for i, j := range jobs {
		choices[i] = json.RawMessage(tokenIDsChoice(j))
	}
	return c.answer(struct {
		ID         string            `json:"request_id"`
		Model      string            `json:"model"`
		Choices    []json.RawMessage `json:"choices"`
		Usage      usage             `json:"usage"`
		KVTransfer json.RawMessage   `json:"kv_transfer_params"`
	}{id, model, choices, usageOf(jobs, q.choices()), jobs[0].transferParams})
}

// tokenIDsChoice encodes a choice with the tokens that j has not sent yet.
func tokenIDsChoice(j *job) string {
	finish := "null"
	if j.done {
		finish = encode(j.finish)
	}
	return `{"index":` + strconv.Itoa(j.index) + `,"logprobs":null,"finish_reason":` + finish + `,"token_ids":` + j.freshIDs(true) + `}`
}

func streamTokenIDs(st *stream, id string, q *completionRequest, jobs []*job) error {
	prefix := `{"request_id":` + encode(id) + `,"choices":[`
	err := st.follow(jobs, func(j *job) {
		if j.done || j.produced > j.told {
			st.event("", prefix, tokenIDsChoice(j), `],"usage":null}`)
		}
	})
	if err != nil {
		return err
	}
	if q.includeUsage() {
		st.event("", prefix, `],"usage":`, encode(usageOf(jobs, q.choices())), `}`)
	}
	st.event("", "[DONE]")
	return st.flush()
}

package kvtransfer

import (
	"encoding/json"
	"errors"
	"fmt"

	"kvca/proxy/backend/bodyfilter"
)

// Mooncake is one transfer by vLLM's MooncakeConnector. The first subrequest's response has no
// parameters, so the gateway makes the parameters of both subrequests. The decode engine looks up
// the prefill engine at the prefill engine's bootstrap server, and asks it to send the KV blocks.
type Mooncake struct {
	// ID pairs the subrequests. No other transfer may have it.
	ID string
	// BootstrapURL is the prefill engine's bootstrap server, as the decode engine reaches it.
	BootstrapURL string
	// EngineID is that server's name for the data-parallel rank which gets the prefill request.
	EngineID string
}

// mooncakeParams are the kv_transfer_params of either subrequest.
type mooncakeParams struct {
	Decode    bool   `json:"do_remote_decode"`
	Prefill   bool   `json:"do_remote_prefill"`
	ID        string `json:"transfer_id"`
	Bootstrap string `json:"remote_bootstrap_addr,omitempty"`
	Engine    string `json:"remote_engine_id,omitempty"`
}

func (p mooncakeParams) encode() string {
	text, _ := json.Marshal(p) // strings and booleans: can't fail
	return string(text)
}

// PrefillBody implements Connector.
func (m Mooncake) PrefillBody(path string, body bodyfilter.Text) (bodyfilter.Text, error) {
	return prefillBody(path, body, mooncakeParams{Decode: true, ID: m.ID}.encode())
}

// ErrBlocksDropped says that a prefill request has ended before its limit of one token. That is not
// the engine's fault.
var ErrBlocksDropped = errors.New("the prefill request was aborted or generated a stop token, so its engine has kept no KV blocks")

// Params returns the decode request's parameters, given the response to the prefill request. It
// fails with ErrBlocksDropped unless that subrequest has ended at its token limit: the decode
// engine would wait eight minutes for the blocks.
func (m Mooncake) Params(path string, answer []byte) (Params, error) {
	var a struct {
		Choices []struct {
			FinishReason string `json:"finish_reason"`
		} `json:"choices"`
		Status     string `json:"status"`      // of a response
		StopReason string `json:"stop_reason"` // of a message
	}
	if err := json.Unmarshal(answer, &a); err != nil {
		return Params{}, fmt.Errorf("read the prefill engine's response: %w", err)
	}
	// Only the Messages API lacks ignore_eos. The others end at the token limit unless they are
	// aborted, even where they report a tool call.
	isAborted := a.Status == "cancelled" || len(a.Choices) > 0 && a.Choices[0].FinishReason == "abort"
	if isAborted || path == messagesPath && a.StopReason != "max_tokens" {
		return Params{}, ErrBlocksDropped
	}
	p := mooncakeParams{Prefill: true, ID: m.ID, Bootstrap: m.BootstrapURL, Engine: m.EngineID}
	return Params{Push: true, text: p.encode()}, nil
}

package prompt

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/reported"
	"kvca/proxy/request/apierror"
)

const (
	embeddingsPath = "/v1/embeddings"
	// batchStep divides the usual values of Ollama's num_batch.
	batchStep = 256
	// inputCheckTimeout bounds the check of one input. A CPU may need minutes for a long one.
	inputCheckTimeout = 5 * time.Minute
	// maxEmbeddingBytes bounds what is read of the response for one input.
	maxEmbeddingBytes = 4 << 20
)

// ErrInputUnchecked replaces a response that might be to a truncated input.
var ErrInputUnchecked = &apierror.Error{
	Status: http.StatusBadGateway, Code: "backend_failed",
	Message: "The backend failed while the gateway checked whether it truncates a long input. Try again.",
}

// RefusalOfInputs returns an error if backend b truncates an input of an embedding request. counted
// is b's count for the whole request, or 0 if that is not known yet. The body must not be released.
//
// An engine reports only the sum over a batch, and does not report its limit. So each input that
// may reach the limit is embedded alone. Say that gives 2,048 tokens, which looks like a limit. The
// input is then sent twice in one text. If the count stays at 2,048, the engine reads no further.
func (p *Prompt) RefusalOfInputs(b *backend.Backend, counted int64) error {
	if p.Call.Client.Endpoint.Path != embeddingsPath || !p.MeasureIfNearContext(b) {
		return nil
	}
	c, least := p.ContextAt(b.Facts()), p.models.needs.least
	shortest := inputLimit(c) - maxSpecialTokens
	if least == nil || least.text.asksForCut || counted > 0 && counted < shortest {
		return nil
	}
	inputs := embeddingInputs(p.Call.Body.Text)
	if len(inputs) > 1 {
		counted = 0
	}
	for _, input := range inputs {
		if mostInputTokens(input) < shortest {
			continue
		}
		switch isTruncated, err := p.isTruncatedAt(b, c, input, counted); {
		case err != nil:
			return ErrInputUnchecked
		case isTruncated:
			return p.TruncationError(b)
		}
	}
	return nil
}

// isTruncatedAt checks one input. counted is the engine's count for that input alone, or 0.
func (p *Prompt) isTruncatedAt(b *backend.Backend, c reported.Context, input []byte, counted int64) (_ bool, err error) {
	if counted == 0 {
		counted, err = p.countInput(b, input)
	}
	looksLikeLimit := (counted+maxSpecialTokens)%batchStep <= maxSpecialTokens || c.Tokens > 0 && counted >= c.Tokens-maxSpecialTokens
	if err != nil || counted < inputLimit(c)-maxSpecialTokens || !looksLikeLimit {
		return false, err
	}
	again, err := p.countInput(b, doubled(input))
	return again == counted, err
}

// countInput embeds one input, and returns the engine's count of its tokens. That is 0 if the
// engine reports none, or rejects the input.
func (p *Prompt) countInput(b *backend.Backend, input []byte) (int64, error) {
	ctx, cancel := context.WithTimeout(p.Call.Client.Request.Context(), inputCheckTimeout)
	defer cancel()
	header := p.Call.Client.SearchHeader()
	header.Set("Content-Type", "application/json")
	model, _ := json.Marshal(p.NameAtBackend()) // a string: can't fail
	// The request's own response may hold the last connection for requests.
	resp, err := b.DoCommand(ctx, http.MethodPost, embeddingsPath, header, fmt.Appendf(nil, `{"model":%s,"input":%s}`, model, input))
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusBadRequest {
		return 0, nil
	}
	if resp.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("status %d", resp.StatusCode)
	}
	var response struct {
		Usage struct {
			Tokens int64 `json:"prompt_tokens"`
		}
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, maxEmbeddingBytes)).Decode(&response)
	return response.Usage.Tokens, err
}

// embeddingInputs returns the JSON of each text, or list of token IDs, in a body's input.
func embeddingInputs(body bodyfilter.Text) (inputs [][]byte) {
	values, _ := body.Find("input") // the body has been parsed
	for _, value := range values {
		before := len(inputs)
		bodyfilter.EachElement(value, func(element []byte) bool {
			isInput := element[0] == '"' || element[0] == '['
			if isInput {
				inputs = append(inputs, element)
			}
			return isInput
		})
		if len(inputs) == before {
			inputs = append(inputs, value)
		}
	}
	return inputs
}

// mostInputTokens is a high estimate of an input's tokens. It is 0 for an input of an unknown form.
func mostInputTokens(input []byte) int64 {
	switch {
	case input[0] == '"':
		return mostTokens(input)
	case input[0] == '[' && !bytes.ContainsAny(input, `{"`):
		return int64(bytes.Count(input, []byte(","))) + 1 + maxSpecialTokens
	}
	return 0
}

// doubled returns a text, or a list of token IDs, followed by itself.
func doubled(input []byte) []byte {
	separator := ","
	if input[0] == '"' {
		separator = " "
	}
	return slices.Concat(input[:len(input)-1], []byte(separator), input[1:])
}

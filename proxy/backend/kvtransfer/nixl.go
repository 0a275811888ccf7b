package kvtransfer

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"kvca/proxy/backend/bodyfilter"
)

const paramsField = "kv_transfer_params"

// keepBlocks asks the prefill engine to keep the prompt's blocks. Old versions require the first
// six fields.
const keepBlocks = `{"do_remote_decode":true,"do_remote_prefill":false,"remote_engine_id":null,"remote_block_ids":null,"remote_host":null,"remote_port":null,"transfer_id":%q}`

// Connector makes the subrequests of one transfer between vLLM engines.
type Connector interface {
	// PrefillBody returns the body of the prefill request: the same prompt, for one token and no
	// stream. That token must end the response at the token limit, or some versions keep no blocks.
	PrefillBody(path string, body bodyfilter.Text) (bodyfilter.Text, error)
	// Params returns the decode request's parameters, given the response to the prefill request.
	Params(path string, answer []byte) (Params, error)
}

// NIXL is one transfer by vLLM's NixlConnector or NixlPushConnector.
type NIXL struct {
	// ID pairs the subrequests of a push since vLLM 0.36. No other transfer may have it. It is
	// printable ASCII.
	ID string
}

func literal(name, value string) bodyfilter.Member {
	return bodyfilter.Member{Name: name, Value: value, Raw: true}
}

// PrefillBody implements Connector.
func (n NIXL) PrefillBody(path string, body bodyfilter.Text) (bodyfilter.Text, error) {
	return prefillBody(path, body, fmt.Sprintf(keepBlocks, n.ID))
}

// earlyEnds are the fields that could end a response before its limit, or that contradict a limit
// of one token.
var earlyEnds = []string{"min_tokens", "stop", "stop_token_ids", "stop_sequences"}

// oneToken asks for a response of one token, whatever that token is.
var oneToken = []bodyfilter.Member{literal("max_tokens", "1"), literal("ignore_eos", "true")}

// prefillBody is Connector.PrefillBody with params as its kv_transfer_params.
func prefillBody(path string, body bodyfilter.Text, params string) (bodyfilter.Text, error) {
	rules := bodyfilter.Rules{
		Strip: append([]string{"stream_options"}, earlyEnds...),
		Set:   []bodyfilter.Member{literal(paramsField, params), literal("stream", "false")},
	}
	switch path {
	case responsesPath:
		rules.Set = append(rules.Set, literal("max_output_tokens", "1"), literal("store", "false"), literal("ignore_eos", "true"))
	case messagesPath:
		rules.Set = append(rules.Set, literal("max_tokens", "1"))
	case tokensPath:
		sampling, err := prefillSampling(body)
		if err != nil {
			return bodyfilter.Text{}, err
		}
		rules.Set = append(rules.Set, literal(samplingField, string(sampling)))
	default:
		rules.Set = append(rules.Set, oneToken...)
		if !allAre(body, []string{"max_completion_tokens"}) {
			rules.Set = append(rules.Set, literal("max_completion_tokens", "1"))
		}
	}
	return body.With(&rules)
}

// prefillSampling returns a body's sampling_params for one token.
func prefillSampling(body bodyfilter.Text) ([]byte, error) {
	sampling, ok := samplingParams(body)
	if !ok {
		return nil, errors.New("the request has no sampling_params: want one object")
	}
	rules := bodyfilter.Rules{Strip: earlyEnds, Set: oneToken}
	out, _, err := rules.Apply(sampling.Data)
	return out, err
}

// Params are the transfer parameters of a decode request.
type Params struct {
	// Host is where the decode engine will look for the prefill engine.
	Host string
	// Push says that the prefill engine sends the blocks, and the decode engine waits for them.
	Push bool
	// MayReadLate says that the decode engine fetches the blocks without knowing when their lease
	// ends, as before vLLM 0.35. Later versions decline a read that may be late, and a push ends
	// with the lease.
	MayReadLate bool
	text        string // as the engine wrote them
}

// Params finds the parameters in the response to a prefill request. It fails unless they have all
// that a decode engine needs: incomplete ones can stop it.
func (n NIXL) Params(_ string, answer []byte) (Params, error) {
	found, err := bodyfilter.Find(answer, paramsField)
	if err != nil || len(found) != 1 || found[0][0] != '{' {
		return Params{}, errors.New("the response has no kv_transfer_params: start the engine with a NIXL connector, or set kv_transfer: mooncake if it has MooncakeConnector")
	}
	var p struct {
		Prefill bool     `json:"do_remote_prefill"`
		Decode  bool     `json:"do_remote_decode"`
		Request string   `json:"remote_request_id"`
		Engine  string   `json:"remote_engine_id"`
		Host    string   `json:"remote_host"`
		Port    uint16   `json:"remote_port"`
		Mode    string   `json:"transfer_mode"`
		Expiry  *float64 `json:"remote_blocks_expiry_time"`
	}
	rest, hasBlocks := cutBlocks(found[0])
	if err := json.Unmarshal(rest, &p); err != nil {
		return Params{}, fmt.Errorf("read kv_transfer_params: %w", err)
	}
	if !p.Prefill || p.Decode || p.Request == "" || p.Engine == "" || p.Host == "" || p.Port == 0 || !hasBlocks && p.Mode != "push" {
		return Params{}, errors.New("kv_transfer_params are incomplete: want do_remote_prefill, and the remote request, engine, host, port and blocks")
	}
	if p.Mode != "push" {
		return Params{Host: p.Host, MayReadLate: p.Expiry == nil, text: string(found[0])}, nil
	}
	// The response does not repeat the id.
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "transfer_id", Value: n.ID}}}
	text, _, err := rules.Apply(found[0])
	return Params{Host: p.Host, Push: true, text: string(text)}, err
}

const blocksField = "remote_block_ids"

var withoutBlocks = &bodyfilter.Rules{Strip: []string{blocksField}}

// cutBlocks returns transfer parameters without their list of blocks, and whether that has any. A
// long prompt has thousands, which need no decoding. The caller has found params to be one object.
func cutBlocks(params []byte) (rest []byte, hasBlocks bool) {
	lists, _ := bodyfilter.Find(params, blocksField)
	if len(lists) > 0 {
		last := lists[len(lists)-1]
		hasBlocks = last[0] == '[' && len(bytes.TrimSpace(last[1:])) > len("]")
	}
	rest, _, _ = withoutBlocks.Apply(params) // nil is not valid JSON either
	return rest, hasBlocks
}

// HasRoutedExperts reports whether the response to a prefill request has the experts of its prompt,
// as under --enable-return-routed-experts.
func HasRoutedExperts(answer []byte) (has bool) {
	// Connector.Params reports a malformed response.
	choices, _ := bodyfilter.Find(answer, "choices")
	for _, list := range choices {
		bodyfilter.EachElement(list, func(choice []byte) bool {
			experts, _ := bodyfilter.Find(choice, "routed_experts")
			has = has || len(experts) > 0 && string(experts[0]) != "null"
			return !has
		})
	}
	return has
}

// ShowsRoutedExperts reports whether vLLM's response to such a request has the routed experts, if
// the engine returns any.
func ShowsRoutedExperts(path string, stream bool) bool {
	return path == tokensPath || !stream && (path == chatPath || path == completionsPath)
}

// DecodeBody returns the client's body with the parameters, byte for byte.
func (p Params) DecodeBody(body bodyfilter.Text) (bodyfilter.Text, error) {
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{literal(paramsField, p.text)}}
	return body.With(&rules)
}

// NamesResponse reports whether a request of the Responses API has chosen its id.
func NamesResponse(path string, body bodyfilter.Text) bool {
	return path == responsesPath && !allAre(body, []string{"request_id"})
}

// WithResponseID gives a request of the Responses API an id, unless it has one. Before vLLM 0.36 a
// push pairs the subrequests by their id, and this API ignores X-Request-Id.
func WithResponseID(path string, body bodyfilter.Text, unique string) (bodyfilter.Text, error) {
	if path != responsesPath || NamesResponse(path, body) {
		return body, nil
	}
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "request_id", Value: "resp_" + unique}}}
	return body.With(&rules)
}

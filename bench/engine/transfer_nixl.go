package engine

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

// lease is a prompt that a vLLM prefill engine keeps for one decode leg. It does not change once it is in the fabric.
type lease struct {
	source    *Server
	params    json.RawMessage // as given out
	requestID string          // the prefill leg's X-Request-Id
	digest    uint64          // of the prompt
	cached    int             // tokens that the source found in its cache
	lost      bool            // the transfer is to fail
	expires   time.Time
}

// leaseFormat is vLLM's kv_transfer_params. A gateway that decodes and encodes them loses a digit of the time, the ".0", the order
// of the members or the last one, which no release has.
const leaseFormat = `{"do_remote_prefill":true,"do_remote_decode":false,"remote_block_ids":[[4,5,6]],"remote_engine_id":"sim-engine",` +
	`"remote_request_id":%q,"remote_host":"prefill.invalid","remote_port":5600,"tp_size":1,"dcp_size":1,"pp_size":1,` +
	`"remote_num_tokens":%d,"remote_blocks_expiry_time":123456.78900000001,"remote_lease_extension":20.0,` +
	`"remote_registration_generation":1,"transfer_mode":%q,"remote_prefill_cached_tokens":%d,"sim_unknown":9007199254740993}`

// pushTimeout is how long a decode engine waits for a push that never comes. vLLM 0.32 waits even longer.
const pushTimeout = 480 * time.Second

// receiveNIXLLeg returns the leg that body is, or nil for a plain request.
func (f *Fabric) receiveNIXLLeg(c *call, body members) (leg, error) {
	var params struct {
		RemoteDecode  bool   `json:"do_remote_decode"`
		RemotePrefill bool   `json:"do_remote_prefill"`
		RequestID     string `json:"remote_request_id"`
	}
	raw, role := body["kv_transfer_params"], c.s.cfg.Transfer.Role
	switch {
	case !body.has("kv_transfer_params"):
		return nil, nil
	case json.Unmarshal(raw, &params) != nil:
		return nil, f.violation(http.StatusBadRequest, "malformed kv_transfer_params: %.200s", raw)
	case !params.RemoteDecode && !params.RemotePrefill:
		return nil, nil
	case params.RemoteDecode && role == RoleDecode, params.RemotePrefill && role == RolePrefill:
		return nil, f.violation(http.StatusBadRequest, "a %s engine got the other leg", role)
	case body.has("prompt_logprobs"), body.is("echo", "true"), body.has("previous_response_id"):
		return nil, f.violation(http.StatusBadRequest, "a request with prompt_logprobs, echo or previous_response_id was split")
	case params.RemotePrefill:
		f.add(&f.stats.DecodeLegs, 1)
		return f.receiveNIXLDecode(c, params.RequestID, raw)
	}
	f.add(&f.stats.PrefillLegs, 1)
	if fault := prefillBodyFault(c.r.URL.Path, body); fault != "" {
		return nil, f.violation(http.StatusBadRequest, "prefill leg: %s", fault)
	}
	return nixlPrefill{f, body.is("ignore_eos", "true")}, nil
}

// prefillBodyFault says why a body does not ask for one token in one piece, or returns "".
func prefillBodyFault(path string, body members) string {
	limit := "max_tokens"
	if path == "/v1/responses" {
		limit = "max_output_tokens"
	}
	switch {
	case !body.is(limit, "1"):
		return limit + " is not 1"
	case body.has("max_completion_tokens") && !body.is("max_completion_tokens", "1"):
		return "max_completion_tokens is not 1"
	case body.is("stream", "true"):
		return "it asks for a stream"
	case body.has("stream_options"):
		return "it has stream_options"
	case body.has("min_tokens"):
		return "it has min_tokens"
	}
	return ""
}

func (f *Fabric) receiveNIXLDecode(c *call, id string, params []byte) (leg, error) {
	const status = http.StatusInternalServerError
	l, requestID := f.claimLease(id), c.r.Header.Get("X-Request-Id")
	switch {
	case l == nil:
		return nil, f.violation(status, "decode leg: no lease %.80q: the parameters were used before, came late or were made up", id)
	case !bytes.Equal(params, l.params):
		return nil, f.violation(status, "decode leg: the parameters were changed from %s to %.1000s", l.params, params)
	case f.cfg.Protocol == NIXLPush && (requestID == "" || requestID != l.requestID):
		return nil, f.violation(status, "decode leg: X-Request-Id is %.80q, and was %.80q on the prefill leg", requestID, l.requestID)
	}
	return nixlDecode{f, l}, nil
}

// grantLease completes l and keeps it for the decode leg.
func (f *Fabric) grantLease(l *lease, promptTokens int) {
	mode := "pull"
	if f.cfg.Protocol == NIXLPush {
		mode = "push"
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expireLeases()
	f.lastLease++
	id := fmt.Sprintf("lease-%d", f.lastLease)
	l.params, l.expires = fmt.Appendf(nil, leaseFormat, id, promptTokens, mode, l.cached), time.Now().Add(f.cfg.Lease)
	f.leases[id] = l
}

// claimLease takes a lease out of the fabric, or returns nil. A claimed lease does not expire: the decode engine renews it.
func (f *Fabric) claimLease(id string) *lease {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expireLeases()
	l := f.leases[id]
	delete(f.leases, id)
	return l
}

// expireLeases drops the leases whose time is over. The caller holds mu.
func (f *Fabric) expireLeases() {
	now := time.Now()
	for id, l := range f.leases {
		if !now.Before(l.expires) {
			delete(f.leases, id)
			f.stats.Expired++
		}
	}
}

// nixlPrefill is a prefill leg at a vLLM engine.
type nixlPrefill struct {
	fabric    *Fabric
	ignoreEOS bool
}

func (nixlPrefill) begin(_ *call, j *job) error {
	j.endAfterFirstToken()
	return nil
}

func (p nixlPrefill) end(c *call, j *job, err error) {
	switch {
	case err != nil, j.bad, c.legFault == failNoParams:
	case c.legFault == failEndToken && !p.ignoreEOS:
		j.finish = "stop"
	default:
		l := &lease{
			source: c.s, requestID: c.r.Header.Get("X-Request-Id"), digest: j.digest, cached: j.cached, lost: c.legFault == failTransfer,
		}
		p.fabric.grantLease(l, len(j.prompt))
		j.transferParams = l.params
	}
}

// nixlDecode is a decode leg at a vLLM engine.
type nixlDecode struct {
	fabric *Fabric
	lease  *lease
}

func (d nixlDecode) begin(c *call, j *job) error {
	if j.digest != d.lease.digest {
		return d.fabric.violation(http.StatusInternalServerError, "decode leg: the parameters are for another prompt, model or cache salt")
	}
	if !d.lease.lost && d.lease.source.driver.running() {
		return c.fetch(j, d.lease.cached)
	}
	if d.lease.lost && d.fabric.cfg.Protocol == NIXLPush {
		if _, err := c.await(nil, pushTimeout); err != nil {
			return err
		}
	}
	return c.failTransfer()
}

func (nixlDecode) end(*call, *job, error) {}

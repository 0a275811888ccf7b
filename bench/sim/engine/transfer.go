package engine

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

// Role is an engine's role in disaggregated prefill.
type Role string

// These are the roles. A vLLM engine serves plain requests in every role. An SGLang engine serves
// them only as RoleBoth, and then accepts no legs.
const (
	RoleBoth    Role = ""
	RolePrefill Role = "prefill"
	RoleDecode  Role = "decode"
)

// Transfer configures a server for disaggregated prefill.
type Transfer struct {
	// Fabric connects the server to the other engines. If it is nil, the server has no KV connector
	// and ignores transfer parameters.
	Fabric *Fabric
	// Role selects the leg that the server accepts. Receiving the other leg is a violation.
	Role Role
	// Bootstrap is the "host:port" that the legs for this SGLang prefill engine must specify. If it
	// is empty, any address is accepted.
	Bootstrap string
}

// leg is one half of a disaggregated request, the prefill request or the decode request, in one of
// the protocols.
type leg interface {
	// begin runs before the engine computes j. It may wait for the other engine.
	begin(c *call, j *job) error
	// end runs after the engine's work, which ended with err.
	end(c *call, j *job, err error)
}

// members is a request's body, decoded one level deep.
type members map[string]json.RawMessage

// has reports whether a field is present and not null.
func (b members) has(name string) bool { return len(b[name]) > 0 && !b.is(name, "null") }

func (b members) is(name, value string) bool { return string(b[name]) == value }

// errTransfer is a decode engine's response when a transfer fails. It gives no reason.
var errTransfer = &apiError{Status: http.StatusInternalServerError, Kind: "InternalServerError", Message: "Internal server error"}

// receiveLeg determines whether the request is a leg, and validates it. It runs before injected
// faults and admission, because transfer parameters and rooms are used up once an engine has
// received them, even if it then rejects the request.
func (c *call) receiveLeg() error {
	f := c.s.cfg.Transfer.Fabric
	if f == nil {
		return nil
	}
	raw, err := c.readBody()
	if err != nil {
		return err
	}
	c.r.Body = io.NopCloser(bytes.NewReader(raw))
	var body members
	if err := json.Unmarshal(raw, &body); err != nil {
		return decodeError(err)
	}
	if f.cfg.Protocol == SGLangRooms {
		c.leg, err = f.receiveRoomLeg(c, body, raw)
	} else {
		c.leg, err = f.receiveVLLMLeg(c, body)
	}
	if c.leg == nil && err == nil {
		f.add(&f.stats.Plain, 1)
	}
	return err
}

// generates reports whether the endpoint is one that takes transfer parameters.
func (c *call) generates() bool {
	return slices.Contains([]string{"/v1/chat/completions", "/v1/completions", responsesPath, "/v1/messages", tokenIDsPath, generatePath}, c.r.URL.Path)
}

// runLeg computes a leg on the call's rank. See driver.follow for step.
func (c *call) runLeg(jobs []*job, step func() error) error {
	f := c.s.cfg.Transfer.Fabric
	if !c.generates() {
		return f.violation(http.StatusBadRequest, "a request to %s was disaggregated", c.r.URL.Path)
	}
	if len(jobs) > 1 {
		return f.violation(http.StatusBadRequest, "a request for %d choices was disaggregated", len(jobs))
	}
	if err := c.leg.begin(c, jobs[0]); err != nil {
		return err
	}
	err := c.rank.driver.follow(c.r.Context(), jobs, step)
	c.leg.end(c, jobs[0], err)
	return err
}

// fetch waits for the duration of a KV transfer, after which j computes only its last prompt token.
// The usage will report prefillCached, the tokens that the prefill engine found in its cache.
func (c *call) fetch(j *job, prefillCached int) error {
	f := c.s.cfg.Transfer.Fabric
	seconds := float64(len(j.prompt)) / f.cfg.TokensPerSecond / c.s.cfg.Speedup
	if _, err := c.await(nil, time.Duration(seconds*float64(time.Second))); err != nil {
		return err
	}
	j.req.Fetched, j.prefillCached = len(j.prompt), &prefillCached
	f.add(&f.stats.Transfers, 1)
	c.s.transfers.tokens.Add(uint64(len(j.prompt)))
	return nil
}

// failTransfer counts a transfer that the prefill engine did not make, and returns the error
// response.
func (c *call) failTransfer() error {
	f := c.s.cfg.Transfer.Fabric
	f.add(&f.stats.Failed, 1)
	c.s.transfers.failed.Add(1)
	return errTransfer
}

// await waits at most limit for event to be closed, and reports whether it was. It fails if the
// client leaves or the engine stops.
func (c *call) await(event <-chan struct{}, limit time.Duration) (bool, error) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-event:
		return true, nil
	case <-timer.C:
		return false, nil
	case <-c.r.Context().Done():
		return false, errClientGone
	case <-c.s.driver.stopped:
		return false, errStopped
	}
}

// lease is the KV cache of a prompt, which a vLLM prefill engine keeps for one decode leg. It is
// immutable once it is in the fabric.
type lease struct {
	source     *Server
	params     json.RawMessage // the kv_transfer_params, exactly as sent
	requestID  string          // the prefill leg's X-Request-Id
	transferID string          // the prefill leg's transfer_id
	engineID   string          // with Mooncake, of the rank that has the blocks
	digest     uint64          // of the prompt
	cached     int             // tokens that the source found in its cache
	lost       bool            // the transfer is to fail
	expires    time.Time
}

// leaseFormat is vLLM's kv_transfer_params. It is built to expose a gateway that decodes and
// re-encodes them: that would lose a digit of the time, the ".0", the field order, or the last
// field, which no vLLM release has.
const leaseFormat = `{"do_remote_prefill":true,"do_remote_decode":false,"remote_block_ids":[[4,5,6]],"remote_engine_id":"sim-engine",` +
	`"remote_request_id":%q,"remote_host":"prefill.invalid","remote_port":5600,"tp_size":1,"dcp_size":1,"pp_size":1,` +
	`"remote_num_tokens":%d,"remote_blocks_expiry_time":123456.78900000001,"remote_lease_extension":20.0,` +
	`"remote_registration_generation":1,"transfer_mode":%q,"remote_prefill_cached_tokens":%d,"sim_unknown":9007199254740993}`

// pushTimeout is how long a decode engine waits for a push that never comes. vLLM 0.32 waits even
// longer.
const pushTimeout = 480 * time.Second

// receiveVLLMLeg parses body as a leg. It returns nil for a plain request.
func (f *Fabric) receiveVLLMLeg(c *call, body members) (leg, error) {
	var params struct {
		RemoteDecode  bool   `json:"do_remote_decode"`
		RemotePrefill bool   `json:"do_remote_prefill"`
		RequestID     string `json:"remote_request_id"`
		TransferID    string `json:"transfer_id"`
	}
	sampling := samplingMembers(c.r.URL.Path, body)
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
	case sampling.has("prompt_logprobs"), body.is("echo", "true"), body.has("previous_response_id"):
		return nil, f.violation(http.StatusBadRequest, "a request with prompt_logprobs, echo or previous_response_id was disaggregated")
	case params.RemotePrefill && f.cfg.Protocol == Mooncake:
		f.add(&f.stats.DecodeLegs, 1)
		return f.receiveMooncakeDecode(params.TransferID, raw)
	case params.RemotePrefill:
		f.add(&f.stats.DecodeLegs, 1)
		return f.receiveNIXLDecode(c, params.RequestID, params.TransferID, raw)
	}
	f.add(&f.stats.PrefillLegs, 1)
	if fault := prefillBodyFault(c.r.URL.Path, body); fault != "" {
		return nil, f.violation(http.StatusBadRequest, "prefill leg: %s", fault)
	}
	return vllmPrefill{f, sampling.is("ignore_eos", "true"), params.TransferID}, nil
}

// samplingMembers returns the JSON object that holds the output limits in a request for the path.
func samplingMembers(path string, body members) (sampling members) {
	if path != tokenIDsPath {
		return body
	}
	_ = json.Unmarshal(body["sampling_params"], &sampling) // the endpoint rejects anything but an object
	return sampling
}

// prefillBodyFault returns the reason why a body is not a non-streaming request for one token, or
// "" if it is one.
func prefillBodyFault(path string, body members) string {
	limit, sampling := "max_tokens", samplingMembers(path, body)
	if path == "/v1/responses" {
		limit = "max_output_tokens"
	}
	switch {
	case !sampling.is(limit, "1"):
		return limit + " is not 1"
	case body.has("max_completion_tokens") && !body.is("max_completion_tokens", "1"):
		return "max_completion_tokens is not 1"
	case body.is("stream", "true"):
		return "it asks for a stream"
	case body.has("stream_options"):
		return "it has stream_options"
	case sampling.has("min_tokens"):
		return "it has min_tokens"
	}
	return ""
}

func (f *Fabric) receiveNIXLDecode(c *call, id, transferID string, params []byte) (leg, error) {
	const status = http.StatusInternalServerError
	l, requestID := f.claimLease(id), c.r.Header.Get("X-Request-Id")
	switch {
	case l == nil:
		return nil, f.violation(status, "decode leg: no lease %.80q: the parameters were used before, came late or were made up", id)
	case f.cfg.Protocol == NIXLPush && transferID != l.transferID:
		return nil, f.violation(status, "decode leg: transfer_id is %.80q, and was %.80q on the prefill leg", transferID, l.transferID)
	case !bytes.Equal(bytes.Replace(params, []byte(`,"transfer_id":`+encode(transferID)), nil, 1), l.params):
		return nil, f.violation(status, "decode leg: the parameters were changed from %s to %.1000s", l.params, params)
	case f.cfg.Protocol == NIXLPushByRequestID && (requestID == "" || requestID != l.requestID):
		return nil, f.violation(status, "decode leg: X-Request-Id is %.80q, and was %.80q on the prefill leg", requestID, l.requestID)
	}
	return vllmDecode{f, l}, nil
}

// grantLease completes l and keeps it for the decode leg.
func (f *Fabric) grantLease(l *lease, promptTokens int) {
	mode := "pull"
	if f.cfg.Protocol != NIXLPull {
		mode = "push"
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastLease++
	id := fmt.Sprintf("lease-%d", f.lastLease)
	l.params = fmt.Appendf(nil, leaseFormat, id, promptTokens, mode, l.cached)
	f.hold(id, l)
}

// hold begins a lease. The caller holds mu.
func (f *Fabric) hold(id string, l *lease) {
	f.expireLeases()
	l.expires = time.Now().Add(f.cfg.Lease)
	f.leases[id] = l
}

// claimLease takes a lease out of the fabric, or returns nil. A claimed lease does not expire: the
// decode engine renews it.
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

// vllmPrefill is a prefill leg at a vLLM engine.
type vllmPrefill struct {
	fabric     *Fabric
	ignoreEOS  bool
	transferID string // NIXLPush and Mooncake keep no blocks without one
}

func (vllmPrefill) begin(_ *call, j *job) error {
	j.endAfterFirstToken()
	return nil
}

func (p vllmPrefill) end(c *call, j *job, err error) {
	switch {
	case err != nil, j.bad, c.legFault == failNoParams, p.fabric.cfg.Protocol == NIXLPush && p.transferID == "":
	case c.legFault == failEndToken && !p.ignoreEOS:
		j.finish = "stop"
	default:
		l := &lease{
			source: c.s, requestID: c.r.Header.Get("X-Request-Id"), transferID: p.transferID,
			digest: j.digest, cached: j.cached, lost: c.legFault == failTransfer,
		}
		if p.fabric.cfg.Protocol != Mooncake {
			p.fabric.grantLease(l, len(j.prompt))
			j.transferParams = l.params
		} else if p.transferID != "" {
			l.engineID = c.s.mooncakeEngineID(c.rank)
			p.fabric.holdForMooncake(p.transferID, l)
		}
	}
}

// vllmDecode is a decode leg at a vLLM engine.
type vllmDecode struct {
	fabric *Fabric
	lease  *lease
}

func (d vllmDecode) begin(c *call, j *job) error {
	if j.digest != d.lease.digest {
		return d.fabric.violation(http.StatusInternalServerError, "decode leg: the parameters are for another prompt, model or cache salt")
	}
	if !d.lease.lost && d.lease.source.driver.running() {
		return c.fetch(j, d.lease.cached)
	}
	if d.lease.lost && d.fabric.cfg.Protocol != NIXLPull {
		if _, err := c.await(nil, pushTimeout); err != nil {
			return err
		}
	}
	return c.failTransfer()
}

func (vllmDecode) end(*call, *job, error) {}

const (
	// roomTimeout is how long an SGLang leg waits for the other one.
	roomTimeout = 300 * time.Second
	// heartbeatTimeout is how long a decode engine takes to notice that the prefill engine has
	// abandoned a request.
	heartbeatTimeout = 10 * time.Second
	// maxRooms is how many rooms a fabric remembers. The second use of an older one goes unnoticed.
	maxRooms = 1 << 16
)

// room is an SGLang bootstrap room, which pairs the two legs of a request.
type room struct {
	fabric   *Fabric
	number   int64
	body     [sha256.Size]byte // of the leg that came first
	received map[Role]bool     // guarded by fabric.mu

	prefillReady, decodeReady chan struct{} // closed when that engine has accepted its leg
	computed                  chan struct{} // closed when the prefill leg has ended; the fields below are set by then
	sent                      bool
	cached                    int
}

// receiveRoomLeg parses body as a leg. It returns nil for a plain request. raw is the unparsed
// body. Lists of rooms, which go with lists of prompts, are not simulated.
func (f *Fabric) receiveRoomLeg(c *call, body members, raw []byte) (leg, error) {
	var (
		cfg    = c.s.cfg.Transfer
		host   string
		port   int
		number int64
	)
	switch {
	case !body.has("bootstrap_room") && (cfg.Role == RoleBoth || !c.generates()):
		return nil, nil
	case !body.has("bootstrap_room"):
		return nil, f.violation(http.StatusBadRequest, "Disaggregated request received without bootstrap room id, at a %s engine", cfg.Role)
	case cfg.Role == RoleBoth:
		return nil, f.violation(http.StatusBadRequest, "an engine without a role got a bootstrap_room")
	case json.Unmarshal(body["bootstrap_room"], &number) != nil || number < 0:
		return nil, f.violation(http.StatusBadRequest, "bootstrap_room %.80s is no integer from 0 to 2^63-1", body["bootstrap_room"])
	case json.Unmarshal(body["bootstrap_host"], &host) != nil || json.Unmarshal(body["bootstrap_port"], &port) != nil || host == "":
		return nil, f.violation(http.StatusBadRequest, "room %d: bootstrap_host or bootstrap_port is missing or malformed", number)
	}
	if named := net.JoinHostPort(host, strconv.Itoa(port)); cfg.Role == RolePrefill && cfg.Bootstrap != "" && named != cfg.Bootstrap {
		return nil, f.violation(http.StatusBadRequest, "room %d: the bootstrap server is at %s, not at %.80s", number, cfg.Bootstrap, named)
	}
	sum := sha256.Sum256(raw)
	r, again := f.enterRoom(number, cfg.Role, sum)
	switch {
	case again:
		return nil, f.violation(http.StatusInternalServerError, "room %d was used twice", number)
	case r.body != sum:
		return nil, f.violation(http.StatusInternalServerError, "room %d: the legs have different bodies", number)
	case cfg.Role == RolePrefill:
		f.add(&f.stats.PrefillLegs, 1)
		return roomPrefill{r}, nil
	}
	f.add(&f.stats.DecodeLegs, 1)
	return roomDecode{r}, nil
}

// enterRoom finds or makes a room, and reports whether a leg of that role has been in it before.
func (f *Fabric) enterRoom(number int64, role Role, body [sha256.Size]byte) (r *room, again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r = f.rooms[number]; r == nil {
		r = &room{
			fabric: f, number: number, body: body, received: map[Role]bool{},
			prefillReady: make(chan struct{}), decodeReady: make(chan struct{}), computed: make(chan struct{}),
		}
		f.rooms[number], f.roomOrder = r, append(f.roomOrder, number)
	}
	if len(f.roomOrder) > maxRooms {
		delete(f.rooms, f.roomOrder[0])
		f.roomOrder = f.roomOrder[1:]
	}
	again, r.received[role] = r.received[role], true
	return r, again
}

// meet announces one leg and waits for the other. If the other engine has rejected its leg, only
// the gateway can end the wait.
func (r *room) meet(c *call, own chan<- struct{}, other <-chan struct{}) error {
	f := r.fabric
	f.add(&f.stats.Waiting, 1)
	defer f.add(&f.stats.Waiting, -1)
	close(own)
	if met, err := c.await(other, roomTimeout); met || err != nil {
		return err
	}
	return f.violation(http.StatusInternalServerError, "room %d: the %s leg was alone for %v", r.number, c.s.cfg.Transfer.Role, roomTimeout)
}

// roomPrefill is a prefill leg at an SGLang engine.
type roomPrefill struct{ *room }

func (p roomPrefill) begin(c *call, j *job) error {
	j.endAfterFirstToken()
	err := p.meet(c, p.prefillReady, p.decodeReady)
	if err != nil {
		close(p.computed)
	}
	return err
}

func (p roomPrefill) end(c *call, j *job, err error) {
	p.sent, p.cached = err == nil && !j.bad && c.legFault != failTransfer, j.cached
	close(p.computed)
}

// roomDecode is a decode leg at an SGLang engine.
type roomDecode struct{ *room }

func (d roomDecode) begin(c *call, j *job) error {
	if err := d.meet(c, d.decodeReady, d.prefillReady); err != nil {
		return err
	}
	computed, err := c.await(d.computed, roomTimeout)
	if err != nil {
		return err
	}
	if computed && d.sent {
		return c.fetch(j, d.cached)
	}
	if _, err := c.await(nil, heartbeatTimeout); err != nil {
		return err
	}
	return c.failTransfer()
}

func (roomDecode) end(*call, *job, error) {}

// Protocol is how a prompt's KV cache gets from the prefill engine to the decode engine.
type Protocol uint8

// The protocols that a Fabric speaks.
const (
	NIXLPull            Protocol = iota // vLLM: the prefill leg's response has the parameters for the decode leg
	NIXLPush                            // as NIXLPull, and both legs need the same transfer_id, as in vLLM 0.36
	SGLangRooms                         // SGLang: both legs have one body, and meet by its bootstrap_room
	Mooncake                            // vLLM: both legs have one transfer_id, and the decode leg an engine id from the prefill engine's /query
	NIXLPushByRequestID                 // as NIXLPull, and both legs need the same X-Request-Id, as before vLLM 0.36
)

// FabricConfig describes the network between engines that transfer KV cache.
type FabricConfig struct {
	// Protocol is what all its engines speak; NIXLPull by default.
	Protocol Protocol
	// Lease is how long a vLLM prefill engine keeps blocks for the decode leg; 30 s by default.
	// Gateways count on this time, so ServerConfig.Speedup does not shorten it.
	Lease time.Duration
	// TokensPerSecond is the rate of one transfer in simulated time; 100,000 by default.
	TokensPerSecond float64
}

// FabricStats counts what the engines of a Fabric have seen.
type FabricStats struct {
	PrefillLegs, DecodeLegs int // that reached an engine, whatever its response
	Plain                   int // requests that were not disaggregated
	Transfers               int // prompts that reached a decode engine
	Failed                  int // transfers that did not take place because of the prefill engine
	Expired                 int // leases that ended without a decode leg
	Held                    int // leases that wait for their decode leg at present
	Waiting                 int // SGLang legs that wait for the other leg at present
	Violations              int
}

// Fabric connects the simulated engines of one process and checks the gateway in front of them. It
// records as a violation whatever would make a real engine respond wrongly, hang or crash. It has
// no goroutine and is safe for concurrent use.
type Fabric struct {
	cfg FabricConfig

	mu         sync.Mutex
	stats      FabricStats
	violations []error           // the first maxViolations
	leases     map[string]*lease // by remote_request_id or transfer_id, until claimed or expired
	lastLease  int
	rooms      map[int64]*room // the last maxRooms
	roomOrder  []int64         // oldest first
}

const maxViolations = 32

// NewFabric returns a fabric without engines. An engine joins it by ServerConfig.Transfer.
func NewFabric(cfg FabricConfig) *Fabric {
	cfg.Lease = cmp.Or(cfg.Lease, 30*time.Second)
	cfg.TokensPerSecond = cmp.Or(cfg.TokensPerSecond, 100_000)
	return &Fabric{cfg: cfg, leases: map[string]*lease{}, rooms: map[int64]*room{}}
}

// Stats returns the counts since NewFabric.
func (f *Fabric) Stats() FabricStats {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expireLeases()
	stats := f.stats
	stats.Held = len(f.leases)
	return stats
}

// Check returns the violations so far, and an error for legs that still wait. Call it when all
// requests have ended. A lease that is still held is no violation, since a client may leave between
// the legs: Stats has their number.
func (f *Fabric) Check() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := errors.Join(f.violations...)
	if f.stats.Waiting > 0 {
		err = errors.Join(err, fmt.Errorf("%d legs wait alone", f.stats.Waiting))
	}
	return err
}

// add adds n to a counter in f.stats.
func (f *Fabric) add(counter *int, n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	*counter += n
}

// violation records an error of the gateway and returns the engine's error response.
func (f *Fabric) violation(status int, format string, args ...any) error {
	err := &apiError{Status: status, Kind: "TransferViolation", Message: fmt.Sprintf(format, args...)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stats.Violations++; len(f.violations) < maxViolations {
		f.violations = append(f.violations, err)
	}
	return err
}

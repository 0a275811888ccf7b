package engine

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"time"
)

// Role says which leg of a split request an engine takes.
type Role string

// The roles. A vLLM engine answers plain requests in every role; an SGLang engine only as RoleBoth, and then takes no leg.
const (
	RoleBoth    Role = ""
	RolePrefill Role = "prefill"
	RoleDecode  Role = "decode"
)

// Transfer is a server's part in requests that are split between two engines.
type Transfer struct {
	// Fabric connects it to the other engines. nil: it has no KV connector and ignores transfer parameters.
	Fabric *Fabric
	// Role is the leg that it takes; the other leg is a violation.
	Role Role
	// Bootstrap is the "host:port" that the legs of this SGLang prefill engine must name. "": any will do.
	Bootstrap string
}

// leg is one half of a split request, in one of the protocols.
type leg interface {
	// begin does what comes before the engine's work on j. It may wait for the other engine.
	begin(c *call, j *job) error
	// end follows the engine's work, which ended with err.
	end(c *call, j *job, err error)
}

// members is a request's body, decoded one level deep.
type members map[string]json.RawMessage

// has reports whether a member is there and not null.
func (b members) has(name string) bool { return len(b[name]) > 0 && !b.is(name, "null") }

func (b members) is(name, value string) bool { return string(b[name]) == value }

// errTransfer is a decode engine's answer when a transfer fails. It does not say why.
var errTransfer = &apiError{Status: http.StatusInternalServerError, Kind: "InternalServerError", Message: "Internal server error"}

// receiveLeg finds out whether the request is a leg, and checks it. It comes before ordered faults and admission: parameters and
// rooms are spent once an engine has received them, even if it then refuses the request.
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
		c.leg, err = f.receiveNIXLLeg(c, body)
	}
	if c.leg == nil && err == nil {
		f.add(&f.stats.Plain, 1)
	}
	return err
}

// generates reports whether the endpoint is one that takes transfer parameters.
func (c *call) generates() bool {
	path := c.r.URL.Path
	return path == "/v1/chat/completions" || path == "/v1/completions" || path == responsesPath || path == "/v1/messages" || path == generatePath
}

// runLeg has the call's rank compute a leg. See driver.follow for step.
func (c *call) runLeg(jobs []*job, step func() error) error {
	f := c.s.cfg.Transfer.Fabric
	if !c.generates() {
		return f.violation(http.StatusBadRequest, "a request to %s was split", c.r.URL.Path)
	}
	if len(jobs) > 1 {
		return f.violation(http.StatusBadRequest, "a request for %d answers was split", len(jobs))
	}
	if err := c.leg.begin(c, jobs[0]); err != nil {
		return err
	}
	err := c.rank.driver.follow(c.r.Context(), jobs, step)
	c.leg.end(c, jobs[0], err)
	return err
}

// fetch takes the time of a transfer and spares j its prompt, but for the last token. The usage will name prefillCached, the
// tokens that the prefill engine found in its cache.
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

// failTransfer counts a transfer that the prefill engine did not make, and returns the answer.
func (c *call) failTransfer() error {
	f := c.s.cfg.Transfer.Fabric
	f.add(&f.stats.Failed, 1)
	c.s.transfers.failed.Add(1)
	return errTransfer
}

// await waits at most limit for event to be closed, and reports whether it was. It fails if the client leaves or the engine stops.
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

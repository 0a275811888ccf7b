package backend

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// loopHeader lists the gateways that a request has passed, each by a name that no other one has
// (RFC 8586). A backend that leads back to this gateway is detected by it.
const loopHeader = "Cdn-Loop"

// errLoop is why a backend that leads back to this gateway is unhealthy.
var errLoop = errors.New("the health check came back to this gateway (508): the address leads to the gateway itself; remove this backend or correct its address")

// newLoopName makes the name of this gateway in loopHeader. It is random, since other parties'
// engines and gateways see it.
func newLoopName() string {
	return fmt.Sprintf("kvca-%016x", rand.Uint64())
}

// HasPassed reports whether a request with this header has passed this gateway before.
func (p *Pool) HasPassed(h http.Header) bool {
	for _, line := range h[loopHeader] {
		for entry := range strings.SplitSeq(line, ",") {
			name, _, _ := strings.Cut(entry, ";") // parameters may follow it
			if strings.TrimSpace(name) == p.loopName {
				return true
			}
		}
	}
	return false
}

// MarkPassed notes in the header that the request has passed this gateway. It keeps other gateways'
// names.
func (p *Pool) MarkPassed(h http.Header) {
	h[loopHeader] = []string{strings.Join(append(slices.Clip(h[loopHeader]), p.loopName), ", ")}
}

// loopLogInterval is the least time between two warnings about one backend that leads back.
const loopLogInterval = time.Minute

// ReportLoop records that the backend rejected a request with 508, since the request had passed the
// gateway that the backend leads to. It logs which backend that is.
func (b *Backend) ReportLoop() {
	now, last := time.Now().UnixNano(), b.loopLogged.Load()
	if now-last < int64(loopLogInterval) || !b.loopLogged.CompareAndSwap(last, now) {
		return
	}
	b.pool.log.Warn("backend leads back to a gateway that the request has passed already: remove it or correct its address",
		"backend", b.config.ID, "url", b.config.URL)
}

package turn

import (
	"cmp"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"kvca/proxy/observe"
)

const (
	// maxTimedTenants bounds the tenants whose timeouts are kept. The one that has not waited for longest is forgotten.
	maxTimedTenants = 4096
	// A timeout is learned once agreeingLeavers of a tenant's last recentLeavers have left at about the same age. People who
	// cancel, and a job that is stopped, leave at any age.
	recentLeavers   = 8
	agreeingLeavers = 3
	// A learned timeout is forgotten once no client has confirmed it for timeoutLife times its length.
	timeoutLife = 10
	// maxTimeout is beyond any wait.
	maxTimeout = 24 * time.Hour
)

// timeoutHeaders are where the SDKs of OpenAI and Anthropic name their timeout, in seconds.
var timeoutHeaders = [...]string{"X-Stainless-Read-Timeout", "X-Stainless-Timeout"}

// NamedTimeout returns after how long a client says that it gives up, or 0 if it names no valid time.
func NamedTimeout(h http.Header) time.Duration {
	for _, name := range timeoutHeaders {
		text := h.Get(name)
		if text == "" || text[0] > '9' { // parsing a word such as "None" would allocate an error
			continue
		}
		if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds > 0 {
			return time.Duration(min(seconds, maxTimeout.Seconds()) * float64(time.Second))
		}
	}
	return 0
}

// clientTimes is what one tenant's requests have shown after a wait.
type clientTimes struct {
	// answer is the time of its longer answers: a maximum that fades.
	answer time.Duration
	// leftAt has the ages at which its last clients left, the latest first.
	leftAt [recentLeavers]time.Duration
	// timeout is the longest that is learned. It holds until expires.
	timeout time.Duration
	expires time.Time
}

func isNear(a, b time.Duration) bool { return (a - b).Abs() <= b/10 }

// timeoutAt returns the learned timeout, or 0.
func (c *clientTimes) timeoutAt(now time.Time) time.Duration {
	if now.Before(c.expires) {
		return c.timeout
	}
	return 0
}

// addLeaver counts a client that has left at an age, and reports whether that shows another timeout.
func (c *clientTimes) addLeaver(age time.Duration, now time.Time) (isNew bool) {
	copy(c.leftAt[1:], c.leftAt[:])
	c.leftAt[0] = age
	agreeing := 0
	for _, other := range c.leftAt {
		if isNear(other, age) {
			agreeing++
		}
	}
	known := c.timeoutAt(now)
	isNew = agreeing >= agreeingLeavers && age > known && !isNear(age, known)
	if isNew {
		c.timeout = age
	}
	if isNew || isNear(age, known) {
		c.expires = now.Add(timeoutLife * c.timeout)
	}
	return isNew
}

// timeoutTable has the clientTimes of this node's tenants. Its methods may be called from any goroutine.
type timeoutTable struct {
	mu       sync.Mutex
	byTenant *simplelru.LRU[string, *clientTimes]
}

func newTimeoutTable() *timeoutTable {
	byTenant, _ := simplelru.NewLRU[string, *clientTimes](maxTimedTenants, nil) // fails only without a size
	return &timeoutTable{byTenant: byTenant}
}

// add learns from a request that has waited, and reports whether its tenant has another timeout.
func (t *timeoutTable) add(r *observe.Record, now time.Time) (isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.byTenant.Get(r.Tenant)
	if !known {
		c = new(clientTimes)
		t.byTenant.Add(r.Tenant, c)
	}
	if r.Attempts > 0 {
		c.answer = max(r.Duration-r.Queued, c.answer-c.answer/64)
	}
	hasLeft := r.Abandoned || r.Status == observe.StatusClientGone
	return hasLeft && r.Queued >= earliestOverdue(r.Duration) && c.addLeaver(r.Duration, now)
}

// lookup returns the timeout of a tenant's client that has named this one or 0, and the time of an answer. Each is 0 if
// it is unknown.
func (t *timeoutTable) lookup(tenant string, named time.Duration, now time.Time) (timeout, answer time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.byTenant.Peek(tenant)
	if !known {
		return named, 0
	}
	learned := c.timeoutAt(now) // a proxy on the way may give up before the client does
	return min(cmp.Or(named, learned), cmp.Or(learned, named)), c.answer
}

// Ended learns the clients' timeouts from the record of a request. It does not keep r.
func (s *Service) Ended(r *observe.Record) {
	if r.Queued > 0 && s.LimitsSlots() && s.timeouts.add(r, time.Now()) {
		s.Wake()
	}
}

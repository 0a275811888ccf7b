package waiting

import (
	"cmp"
	"math/bits"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"kvca/internal/headers"
	"kvca/proxy/status/observe"
	"kvca/router/place"
	"kvca/router/queue"
	"kvca/state"
)

const (
	// maxClientKinds bounds the kinds of clients whose timeouts are kept. The least recently used
	// kind is forgotten first.
	maxClientKinds = 4096
	// A timeout is learned once agreeingLeavers of the last recentLeavers clients of one kind have
	// disconnected after about the same time. People who cancel a request, and jobs that are
	// stopped, disconnect after random times.
	recentLeavers   = 8
	agreeingLeavers = 3
	// A learned timeout is forgotten once no client has confirmed it for timeoutLife times its
	// length.
	timeoutLife = 10
	// maxTimeout caps a client's timeout. It is longer than any wait.
	maxTimeout = 24 * time.Hour
)

// timeoutHeaders are the headers in which the SDKs of OpenAI and Anthropic send their timeout, in
// seconds.
var timeoutHeaders = [...]string{"X-Stainless-Read-Timeout", "X-Stainless-Timeout"}

// NamedTimeout returns the timeout that a client specifies in a header, or 0 if it specifies no
// valid one.
func NamedTimeout(h http.Header) time.Duration {
	for _, name := range timeoutHeaders {
		text := headers.First(h, name)
		if text == "" || text[0] > '9' { // parsing a word such as "None" would allocate an error
			continue
		}
		if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds > 0 {
			return time.Duration(min(seconds, maxTimeout.Seconds()) * float64(time.Second))
		}
	}
	return 0
}

// clientKind identifies the clients of one tenant that specify about the same timeout, or none. So
// a batch job with a long timeout does not inherit the short timeout of its tenant's other clients.
type clientKind struct {
	tenant    string
	namedBits int // the binary logarithm of the specified timeout in seconds
}

func kindOf(tenant string, named time.Duration) clientKind {
	return clientKind{tenant, bits.Len64(uint64(named / time.Second))}
}

// clientTimes has what was learned from the queued requests of one clientKind.
type clientTimes struct {
	// answer is a decaying maximum of the response times, without the time in the queue.
	answer time.Duration
	// leftAt has the times after which the last clients disconnected, the latest first.
	leftAt [recentLeavers]time.Duration
	// timeout is the longest timeout that was learned. It is valid until expires.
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

// addLeaver counts a client that disconnected after the given time, and reports whether that
// reveals a new timeout.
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

// timeoutTable has the clientTimes of this node's tenants. Its methods may be called from any
// goroutine.
//
// A queued request whose response would come too late yields to other requests, so the queue needs
// to know the clients' timeouts. A leaver is a client that disconnected before its response ended.
type timeoutTable struct {
	mu     sync.Mutex
	byKind *simplelru.LRU[clientKind, *clientTimes]
}

func newTimeoutTable() *timeoutTable {
	byKind, _ := simplelru.NewLRU[clientKind, *clientTimes](maxClientKinds, nil) // fails only without a size
	return &timeoutTable{byKind: byKind}
}

// add learns from a request that was queued, and reports whether it revealed a new timeout.
func (t *timeoutTable) add(r *observe.Record, named time.Duration, now time.Time) (isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.byKind.Get(kindOf(r.Tenant, named))
	if !known {
		c = new(clientTimes)
		t.byKind.Add(kindOf(r.Tenant, named), c)
	}
	if r.Attempts > 0 {
		c.answer = max(r.Duration-r.Queued, c.answer-c.answer/64)
	}
	hasLeft := r.Abandoned || r.Status == observe.StatusClientGone
	return hasLeft && r.Queued >= earliestOverdue(r.Duration) && c.addLeaver(r.Duration, now)
}

// learned returns the timeout that similar clients have shown, or 0. They belong to the same
// tenant, and specify about the same timeout.
func (t *timeoutTable) learned(tenant string, named time.Duration, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c, known := t.byKind.Peek(kindOf(tenant, named)); known {
		return c.timeoutAt(now)
	}
	return 0
}

// lookup returns the effective timeout of a tenant's client, and the expected response time. named
// is the timeout that the client specified, or 0. Each result is 0 if it is unknown.
func (t *timeoutTable) lookup(tenant string, named time.Duration, now time.Time) (timeout, answer time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.byKind.Peek(kindOf(tenant, named))
	if !known {
		return named, 0
	}
	learned := c.timeoutAt(now) // a proxy may time out before the client does
	return min(cmp.Or(named, learned), cmp.Or(learned, named)), c.answer
}

// A waiter is overdue if its client would probably time out before the response ends. If such
// waiters got the slots, no response would ever be completed, and the clients' retries would keep
// the queue long for ever (congestion collapse). So an overdue waiter yields to its tenant's other
// requests. It is not rejected, because the estimate of its timeout may be wrong.

// earliestOverdue returns the age below which no waiter is overdue, however long responses take.
func earliestOverdue(timeout time.Duration) time.Duration { return timeout / 4 }

// overdueAt reports whether a waiter of the given age is overdue, and the age at which to check
// again, or 0 for never. A waiter that has clearly outlasted its timeout evidently has a longer
// one, and returns to its normal position.
func overdueAt(age, timeout, answer time.Duration) (isOverdue bool, next time.Duration) {
	from := timeout - max(answer+answer/2, timeout/10)
	until := timeout + timeout/4
	switch {
	case age < earliestOverdue(timeout):
		return false, earliestOverdue(timeout)
	case age < from:
		return false, min(from, age+timeout/4) // responses may get longer meanwhile
	case age < until:
		return true, until
	}
	return false, 0
}

// dueToStartAt replaces overdueAt for a waiter that goes to an engine once it is overdue. The
// engine gets at least 2/3 of the client's time, because responses slow down when many waiters
// start together.
func dueToStartAt(age, timeout, answer time.Duration) (isOverdue bool, next time.Duration) {
	from := timeout - max(answer+answer/2, timeout-timeout/3)
	if age >= from {
		return timeout > 0, 0
	}
	return false, min(from, age+timeout/8) // responses may get longer meanwhile
}

// overdueWatch tracks whether one waiter is overdue. It belongs to the request's goroutine.
type overdueWatch struct {
	timeouts        *timeoutTable
	rule            func(age, timeout, answer time.Duration) (isOverdue bool, next time.Duration)
	tenant          string
	named           time.Duration
	since, deadline time.Time
	changed         chan struct{}
	timer           *time.Timer // nil while nothing can change before the deadline
}

// check reports whether the waiter is overdue. It sets a timer to signal changed when the result
// may differ.
func (o *overdueWatch) check() bool {
	now := time.Now()
	timeout, answer := o.timeouts.lookup(o.tenant, o.named, now)
	age := now.Sub(o.since)
	isOverdue, next := o.rule(age, timeout, answer)
	o.stop()
	if changed := o.changed; next > 0 && o.since.Add(next).Before(o.deadline) {
		o.timer = time.AfterFunc(next-age, func() { state.Wake(changed) })
	}
	return isOverdue
}

func (o *overdueWatch) stop() {
	if o.timer != nil {
		o.timer.Stop()
	}
}

// Ended learns the clients' timeouts from the record of an ended request and its NamedTimeout. It
// does not retain r. Under Settings.IsFair, the requests that skipped the queue give the first
// response times.
func (s *Service) Ended(r *observe.Record, named time.Duration) {
	if ((r.Queued > 0 || s.IsFair()) && s.LimitsRoom() || r.Held >= place.MinTimeoutWait) && s.timeouts.add(r, named, time.Now()) {
		s.Wake()
	}
}

func (s *Service) watchOverdue(w *queue.Waiter, changed chan struct{}) overdueWatch {
	o := overdueWatch{timeouts: s.timeouts, rule: overdueAt, tenant: w.Tenant, named: w.Timeout, since: w.Since, deadline: w.Deadline, changed: changed}
	if w.StartsAtDeadline {
		o.rule = dueToStartAt
	}
	return o
}

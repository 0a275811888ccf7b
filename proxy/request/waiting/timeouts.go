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
	"kvca/state"
)

const (
	// maxClientKinds bounds the kinds of clients whose timeouts are kept. The one that has not waited for longest is forgotten.
	maxClientKinds = 4096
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

// clientKind stands for the clients of one tenant that name about the same timeout, or none. A patient batch thus does not
// inherit the timeout of its tenant's other clients.
type clientKind struct {
	tenant    string
	namedBits int // the length of the named timeout in seconds, as a binary number
}

func kindOf(tenant string, named time.Duration) clientKind {
	return clientKind{tenant, bits.Len64(uint64(named / time.Second))}
}

// clientTimes is what the requests of one clientKind have shown after a wait.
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
//
// A waiting request whose answer would come too late gives way to others, so the queue needs to know after how long clients give
// up. A leaver is a client that has left before its answer.
type timeoutTable struct {
	mu     sync.Mutex
	byKind *simplelru.LRU[clientKind, *clientTimes]
}

func newTimeoutTable() *timeoutTable {
	byKind, _ := simplelru.NewLRU[clientKind, *clientTimes](maxClientKinds, nil) // fails only without a size
	return &timeoutTable{byKind: byKind}
}

// add learns from a request that has waited, and reports whether its tenant has another timeout.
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

// learned returns the timeout that similar clients have shown, or 0. They belong to the same tenant, and specify about the same timeout.
func (t *timeoutTable) learned(tenant string, named time.Duration, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c, known := t.byKind.Peek(kindOf(tenant, named)); known {
		return c.timeoutAt(now)
	}
	return 0
}

// lookup returns the timeout of a tenant's client that has named this one or 0, and the time of an answer. Each is 0 if
// it is unknown.
func (t *timeoutTable) lookup(tenant string, named time.Duration, now time.Time) (timeout, answer time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.byKind.Peek(kindOf(tenant, named))
	if !known {
		return named, 0
	}
	learned := c.timeoutAt(now) // a proxy on the way may give up before the client does
	return min(cmp.Or(named, learned), cmp.Or(learned, named)), c.answer
}

// A waiter is overdue when its client would probably leave before the end of the answer. If such waiters got the slots,
// no answer would be finished, and the clients' retries would keep the queue that long for good. So an overdue waiter
// gives way to its tenant's others. It is not refused, since its timeout may be a wrong guess.

// earliestOverdue is the age below which no waiter is overdue, however long answers take.
func earliestOverdue(timeout time.Duration) time.Duration { return timeout / 4 }

// overdueAt reports whether a waiter of an age is overdue, and at which age to ask again; 0 is never. A waiter that has
// outlasted its timeout has none, and gets its place back.
func overdueAt(age, timeout, answer time.Duration) (isOverdue bool, next time.Duration) {
	from := timeout - max(answer+answer/2, timeout/10)
	until := timeout + timeout/4
	switch {
	case age < earliestOverdue(timeout):
		return false, earliestOverdue(timeout)
	case age < from:
		return false, min(from, age+timeout/4) // answers may get longer meanwhile
	case age < until:
		return true, until
	}
	return false, 0
}

// overdueWatch follows one wait. It belongs to the request's goroutine.
type overdueWatch struct {
	timeouts        *timeoutTable
	tenant          string
	named           time.Duration
	since, deadline time.Time
	changed         chan struct{}
	timer           *time.Timer // nil while nothing can change before the deadline
}

// check reports whether the waiter is overdue, and has changed signalled when that may be different.
func (o *overdueWatch) check() bool {
	now := time.Now()
	timeout, answer := o.timeouts.lookup(o.tenant, o.named, now)
	age := now.Sub(o.since)
	isOverdue, next := overdueAt(age, timeout, answer)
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

package backend

import (
	"cmp"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

// LacksPath reports whether a response of Do says that the engine lacks the path, or has it
// switched off.
func LacksPath(resp *http.Response) bool {
	text, ok := upstream.ErrorText(resp)
	return ok && dialect.SaysNoPath(resp.StatusCode, text)
}

// LacksModel reports whether a response of Do says that the engine has no such model.
func LacksModel(resp *http.Response, model string) bool {
	text, ok := upstream.ErrorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && dialect.SaysNoModel(text, model)
}

// ReadError returns the cause of an error response from this backend, and UnknownCause for any
// other response. Where the engine has reported its own failure with a 4xx status, it also corrects
// resp.StatusCode, so that the gateway and the client may try again. Ranks that the engine says it
// lacks are dropped.
func (b *Backend) ReadError(resp *http.Response) (cause dialect.Cause) {
	if resp.StatusCode >= http.StatusBadRequest {
		text, _ := upstream.ErrorText(resp)
		resp.StatusCode, cause = b.Dialect().ReadError(resp.StatusCode, text)
		if cause == dialect.NoSuchRank {
			b.ReportRankRefusal(text)
		}
	}
	return cause
}

// RequestKind identifies the requests that an engine serves or rejects alike, unless one of them is
// at fault.
type RequestKind struct {
	Model, Path          string
	Stream, Tools, Media bool
}

// String describes the requests for people.
func (k RequestKind) String() string {
	text := "requests for " + k.Model + " at " + k.Path
	if k.Stream {
		text = "streamed " + text
	}
	if k.Tools {
		text += " with tools"
	}
	if k.Media {
		text += " with media"
	}
	return text
}

const (
	// refusalsToAvoid is how many rejections in a row make requests of that kind avoid a backend
	// for refusingTime.
	refusalsToAvoid = 8
	refusingTime    = 10 * time.Second
	// streakTime is how long a streak outlasts its last rejection.
	streakTime = time.Minute
	// maxStreaks bounds the kinds for which a backend has a streak. Further rejections count as
	// first ones.
	maxStreaks = 64
	// idRefusedTime is how long an engine gets no request id from the gateway once it has rejected
	// one.
	idRefusedTime = time.Hour
)

// streak is a backend's rejections of one kind of request since it last served one.
type streak struct {
	length      int
	first, last time.Time
	blamed      int    // rejections that are not known to be the requests' fault
	client      string // the client of all of them; "" if there are several
	// bareRefused is when the engine last rejected a request without the gateway's additions.
	bareRefused time.Time
}

// RefusalTracker finds an engine that rejects requests that others serve, whatever its status and
// its message. Such an engine has the least load, so it would draw most requests.
//
// A request is bare if the gateway has added neither a request id nor a data-parallel rank to it.
type RefusalTracker struct {
	rejectionCount

	pool   *Pool
	facts  *fleet.Backend // set when the backend joins the pool
	engine *reported.Latest

	fullInARow atomic.Int64 // full-queue rejections and skips since a response began
	count      atomic.Int32 // of byKind; written under mu
	// When the engine last began a response, and rejected an id, in Unix nanoseconds; 0 for never.
	servedAt, idRefusedAt atomic.Int64

	mu     sync.Mutex
	byKind map[RequestKind]streak
}

// update changes the streak of a kind, which is zero if there is none. It keeps the result unless
// that is zero.
func (r *RefusalTracker) update(kind RequestKind, change func(*streak)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.byKind, func(_ RequestKind, s streak) bool { return time.Since(s.last) >= streakTime })
	s := r.byKind[kind]
	change(&s)
	delete(r.byKind, kind)
	if s.length > 0 && len(r.byKind) < maxStreaks {
		if r.byKind == nil {
			r.byKind = make(map[RequestKind]streak)
		}
		r.byKind[kind] = s
	}
	r.count.Store(int32(len(r.byKind)))
}

// Refusal describes a backend's earlier responses to the kind of request that it has just rejected.
type Refusal struct {
	// InARow counts the requests of this kind that it has rejected since it last served one, and
	// Since is the first one's time.
	InARow int
	Since  time.Time
	// AlsoBare says that it has recently rejected one that had neither a rank nor an id from the
	// gateway.
	AlsoBare bool
}

// Report records a rejection that has no known cause. bare says that the request had none of the
// gateway's additions.
func (r *RefusalTracker) Report(kind RequestKind, bare bool) (past Refusal) {
	r.update(kind, func(s *streak) {
		s.length++
		s.last = time.Now()
		s.first = cmp.Or(s.first, s.last)
		past.InARow, past.Since = s.length, s.first
		if bare {
			s.bareRefused = s.last
		}
		past.AlsoBare = s.last.Sub(s.bareRefused) < refusingTime
	})
	return past
}

// Blame counts the rejection of Report against the backend, and reports whether requests of the
// kind avoid it. They do after refusalsToAvoid such rejections. If all rejected requests came from
// one client, only that client's requests avoid the backend. The caller blames a backend only while
// others seem to serve.
func (r *RefusalTracker) Blame(kind RequestKind, client string) (avoided bool) {
	r.update(kind, func(s *streak) {
		if s.blamed > 0 && client != s.client {
			client = ""
		}
		s.client = client
		s.blamed++
		avoided = s.blamed >= refusalsToAvoid
	})
	if avoided {
		r.pool.avoid(r.facts, Scope{Kind: kind, Client: client}, avoidRefusing, refusingTime)
	}
	return avoided
}

// Excuse undoes Blame, because other backends reject such requests too.
func (r *RefusalTracker) Excuse(kind RequestKind) {
	var before streak
	r.update(kind, func(s *streak) {
		before = *s
		s.blamed = 0
	})
	if before.blamed >= refusalsToAvoid {
		r.pool.avoided.expire(r.facts, Scope{Kind: kind, Client: before.client}, avoidRefusing)
	}
}

// Refuses reports whether the backend has rejected the last request of a kind. It takes no lock
// while there is none.
func (r *RefusalTracker) Refuses(kind RequestKind) (refuses bool) {
	if r.count.Load() > 0 {
		r.update(kind, func(s *streak) { refuses = s.length > 0 })
	}
	return refuses
}

// ReportServed ends the backend's streak of rejections of a kind. It takes no lock while there are
// none.
func (r *RefusalTracker) ReportServed(kind RequestKind) {
	r.servedAt.Store(time.Now().UnixNano())
	if r.pool.MayHaveAvoided() {
		r.pool.avoided.servedAt.Store(modelPath{r.engine.Get().Models.Base(), kind.Path}, time.Now())
	}
	r.clearRejections()
	if r.count.Load() > 0 {
		r.update(kind, func(s *streak) { *s = streak{} })
	}
}

// IsServing reports whether the engine runs requests, or has begun a response since a time.
func (r *RefusalTracker) IsServing(since time.Time) bool {
	return r.pool.registry.Active(r.facts) > 0 || r.servedAt.Load() > since.UnixNano()
}

// ReportRefusedID records that the engine has rejected a request with the gateway's X-Request-Id,
// and served it without.
func (r *RefusalTracker) ReportRefusedID() {
	if r.TakesID() {
		r.pool.log.Warn("backend rejects the gateway's X-Request-Id, so the header is omitted for a while", "backend", r.facts.ID, "for", idRefusedTime)
	}
	r.idRefusedAt.Store(time.Now().UnixNano())
}

// TakesID reports whether a request may have an X-Request-Id from the gateway.
func (r *RefusalTracker) TakesID() bool {
	at := r.idRefusedAt.Load()
	return at == 0 || time.Since(time.Unix(0, at)) >= idRefusedTime
}

// fullQueuePause is how long requests avoid an engine whose queue stays full.
const fullQueuePause = 500 * time.Millisecond

// ReportFullQueue counts a rejection for a full queue. After PoolConfig.BreakerFailures in a row
// the requests of the scope avoid the backend briefly, or their retries would use up the budget.
func (r *RefusalTracker) ReportFullQueue(s Scope) { r.countRefusal(s, avoidQueueFull) }

// ReportSkipped counts a request that was picked for the backend, and that a data plane has sent to
// another. The backend is avoided as for a full queue, since it would always look idle.
func (r *RefusalTracker) ReportSkipped(s Scope) { r.countRefusal(s, avoidSkipped) }

// ReportReached records that a data plane has chosen the backend for a request, so that the
// requests of the scope need not avoid it as skipped.
func (r *RefusalTracker) ReportReached(s Scope) { r.pool.avoided.expire(r.facts, s, avoidSkipped) }

func (r *RefusalTracker) countRefusal(s Scope, reason avoidReason) {
	if r.fullInARow.Add(1) >= int64(r.pool.config.BreakerFailures) {
		r.pool.avoid(r.facts, s, reason, fullQueuePause)
	}
}

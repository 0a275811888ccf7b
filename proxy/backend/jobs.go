package backend

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxJobs bounds the jobs of a pool. Further ones count only as far as the engine's metrics
	// show them.
	maxJobs = 1 << 14
	// jobIdle is how long a job is held without a poll that shows it running, and maxJobAge is how
	// long it is held at most.
	jobIdle   = 2 * time.Minute
	maxJobAge = time.Hour
	// jobLag is how long an engine's metrics may take to show a new job.
	jobLag = 2 * time.Second
)

// job is work that an engine continues after it has responded: a background response. Its load
// stays reserved meanwhile.
type job struct {
	id            string
	began, polled time.Time
	release       func(outputTokens int64)
}

// JobList holds the jobs of one backend. The backend's watcher ends those that no client asks
// about.
type JobList struct {
	poolCount *atomic.Int64 // of the jobs of all backends

	mu     sync.Mutex // no other lock is taken while it is held
	jobs   []job      // the oldest first
	closed bool
}

// Hold notes that the engine works on a job whose load is reserved. release is called once, from
// any goroutine and without a lock held: by End, when the engine's metrics no longer show the job,
// after 2 minutes without Renew or an hour in all, or when the backend restarts or is removed. Hold
// returns false, and never calls release, if the id is held already, the pool has 16,384 jobs, or
// the backend is gone.
func (l *JobList) Hold(id string, release func(outputTokens int64)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.find(id) >= 0 {
		return false
	}
	if l.poolCount.Add(1) > maxJobs {
		l.poolCount.Add(-1)
		return false
	}
	now := time.Now()
	l.jobs = append(l.jobs, job{id: id, began: now, polled: now, release: release})
	return true
}

func (l *JobList) find(id string) int {
	return slices.IndexFunc(l.jobs, func(j job) bool { return j.id == id })
}

// Renew notes that a job is still running. It ignores an id that is not held.
func (l *JobList) Renew(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := l.find(id); i >= 0 {
		l.jobs[i].polled = time.Now()
	}
}

// End releases a job that is over. outputTokens is the length of its complete response, 0 if that
// is unknown. It ignores an id that is not held.
func (l *JobList) End(id string, outputTokens int64) {
	l.release(outputTokens, func(j job) bool { return j.id == id })
}

// release releases the jobs for which over returns true. It asks about the oldest first.
func (l *JobList) release(outputTokens int64, over func(job) bool) {
	var ended []job
	l.mu.Lock()
	l.jobs = slices.DeleteFunc(l.jobs, func(j job) bool {
		if !over(j) {
			return false
		}
		ended = append(ended, j)
		return true
	})
	l.mu.Unlock()
	l.poolCount.Add(-int64(len(ended)))
	for _, j := range ended {
		j.release(outputTokens)
	}
}

func (l *JobList) releaseAll() { l.release(0, func(job) bool { return true }) }

// close releases all jobs, and rejects further ones.
func (l *JobList) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.releaseAll()
}

func (l *JobList) expire(now time.Time) {
	l.release(0, func(j job) bool { return now.Sub(j.polled) >= jobIdle || now.Sub(j.began) >= maxJobAge })
}

// releaseFinished releases as many of the oldest jobs as there are unreported reservations: those
// beyond the requests that the engine reports. If that is too many, as when several nodes do it at
// once, the next reading counts the rest as traffic that bypasses the gateway.
func (l *JobList) releaseFinished(unreported int64, now time.Time) {
	surplus := unreported - l.countSince(now.Add(-jobLag))
	l.release(0, func(j job) bool {
		surplus--
		return surplus >= 0 && now.Sub(j.began) >= jobLag
	})
}

func (l *JobList) countSince(t time.Time) (n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, j := range l.jobs {
		if j.began.After(t) {
			n++
		}
	}
	return n
}

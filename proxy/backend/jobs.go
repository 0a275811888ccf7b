package backend

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxJobs bounds the jobs of a pool. Further ones count only as far as the engine's metrics show them.
	maxJobs = 1 << 14
	// jobIdle is how long a job is held without a poll that shows it running, and maxJobAge how long at most.
	jobIdle   = 2 * time.Minute
	maxJobAge = time.Hour
	// jobLag is how long an engine's metrics may take to show a new job.
	jobLag = 2 * time.Second
)

// job is work that an engine goes on with after it has answered: a background response. Its load stays reserved meanwhile.
type job struct {
	id            string
	began, polled time.Time
	release       func(outputTokens int64)
}

// jobList holds the jobs of one backend. The backend's watcher ends those that no client asks about.
type jobList struct {
	poolCount *atomic.Int64 // of the jobs of all backends

	jobsMu sync.Mutex // no other lock is taken while it is held
	jobs   []job      // the oldest first
	closed bool
}

// HoldJob notes that the engine works on a job whose load is reserved. release is called once, from any
// goroutine and without a lock held: by EndJob, when the engine's metrics no longer show the job, after
// 2 minutes without RenewJob or an hour in all, or when the backend restarts or is removed. HoldJob
// returns false, and never calls release, if the id is held already, the pool has 16,384 jobs, or the
// backend is gone.
func (l *jobList) HoldJob(id string, release func(outputTokens int64)) bool {
	l.jobsMu.Lock()
	defer l.jobsMu.Unlock()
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

func (l *jobList) find(id string) int {
	return slices.IndexFunc(l.jobs, func(j job) bool { return j.id == id })
}

// RenewJob notes that a job is still running. It ignores an id that is not held.
func (l *jobList) RenewJob(id string) {
	l.jobsMu.Lock()
	defer l.jobsMu.Unlock()
	if i := l.find(id); i >= 0 {
		l.jobs[i].polled = time.Now()
	}
}

// EndJob releases a job that is over. outputTokens is the length of its whole answer, 0 if that is
// unknown. It ignores an id that is not held.
func (l *jobList) EndJob(id string, outputTokens int64) {
	l.releaseJobs(outputTokens, func(j job) bool { return j.id == id })
}

// releaseJobs releases the jobs for which over returns true. It asks about the oldest first.
func (l *jobList) releaseJobs(outputTokens int64, over func(job) bool) {
	var ended []job
	l.jobsMu.Lock()
	l.jobs = slices.DeleteFunc(l.jobs, func(j job) bool {
		if !over(j) {
			return false
		}
		ended = append(ended, j)
		return true
	})
	l.jobsMu.Unlock()
	l.poolCount.Add(-int64(len(ended)))
	for _, j := range ended {
		j.release(outputTokens)
	}
}

func (l *jobList) releaseAllJobs() { l.releaseJobs(0, func(job) bool { return true }) }

// closeJobs releases all jobs, and refuses further ones.
func (l *jobList) closeJobs() {
	l.jobsMu.Lock()
	l.closed = true
	l.jobsMu.Unlock()
	l.releaseAllJobs()
}

func (l *jobList) expireJobs(now time.Time) {
	l.releaseJobs(0, func(j job) bool { return now.Sub(j.polled) >= jobIdle || now.Sub(j.began) >= maxJobAge })
}

// releaseFinishedJobs releases as many of the oldest jobs as there are unreported reservations: those beyond the requests
// that the engine reports. If that is too many, as when several nodes do it at once, the next reading
// counts the rest as traffic that bypasses the gateway.
func (l *jobList) releaseFinishedJobs(unreported int64, now time.Time) {
	surplus := unreported - l.countSince(now.Add(-jobLag))
	l.releaseJobs(0, func(j job) bool {
		surplus--
		return surplus >= 0 && now.Sub(j.began) >= jobLag
	})
}

func (l *jobList) countSince(t time.Time) (n int64) {
	l.jobsMu.Lock()
	defer l.jobsMu.Unlock()
	for _, j := range l.jobs {
		if j.began.After(t) {
			n++
		}
	}
	return n
}

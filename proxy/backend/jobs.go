package backend

import (
	"slices"
	"sync"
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

// job is work that an engine goes on with after it has answered: a background response.
type job struct {
	id            string
	began, polled time.Time
	release       func(outputTokens int64)
}

// jobList holds the jobs of one backend. The backend's watcher ends those that no client asks about.
type jobList struct {
	mu     sync.Mutex // no other lock is taken while it is held
	jobs   []job      // the oldest first
	closed bool
}

// HoldJob notes that the engine works on a job whose load is reserved. release is called once, from any
// goroutine and without a lock held: by EndJob, when the engine's metrics no longer show the job, after
// 2 minutes without RenewJob or an hour in all, or when the backend restarts or is removed. HoldJob
// returns false, and never calls release, if the id is held already, the pool has 16,384 jobs, or the
// backend is gone.
func (b *Backend) HoldJob(id string, release func(outputTokens int64)) bool {
	l := &b.jobs
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.find(id) >= 0 {
		return false
	}
	if b.pool.jobCount.Add(1) > maxJobs {
		b.pool.jobCount.Add(-1)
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
func (b *Backend) RenewJob(id string) {
	b.jobs.mu.Lock()
	defer b.jobs.mu.Unlock()
	if i := b.jobs.find(id); i >= 0 {
		b.jobs.jobs[i].polled = time.Now()
	}
}

// EndJob releases a job that is over. outputTokens is the length of its whole answer, 0 if that is
// unknown. It ignores an id that is not held.
func (b *Backend) EndJob(id string, outputTokens int64) {
	b.releaseJobs(outputTokens, func(j job) bool { return j.id == id })
}

// releaseJobs releases the jobs for which over returns true. It asks about the oldest first.
func (b *Backend) releaseJobs(outputTokens int64, over func(job) bool) {
	var ended []job
	b.jobs.mu.Lock()
	b.jobs.jobs = slices.DeleteFunc(b.jobs.jobs, func(j job) bool {
		if !over(j) {
			return false
		}
		ended = append(ended, j)
		return true
	})
	b.jobs.mu.Unlock()
	b.pool.jobCount.Add(-int64(len(ended)))
	for _, j := range ended {
		j.release(outputTokens)
	}
}

func (b *Backend) releaseAllJobs() { b.releaseJobs(0, func(job) bool { return true }) }

// closeJobs releases all jobs, and refuses further ones.
func (b *Backend) closeJobs() {
	b.jobs.mu.Lock()
	b.jobs.closed = true
	b.jobs.mu.Unlock()
	b.releaseAllJobs()
}

func (b *Backend) expireJobs(now time.Time) {
	b.releaseJobs(0, func(j job) bool { return now.Sub(j.polled) >= jobIdle || now.Sub(j.began) >= maxJobAge })
}

// releaseFinishedJobs releases as many of the oldest jobs as there are reservations beyond the requests
// that the engine reports. If that is too many, as when several nodes do it at once, the next reading
// counts the rest as traffic that bypasses the gateway.
func (b *Backend) releaseFinishedJobs(reported int64, now time.Time) {
	surplus := b.pool.slots.Active(b.facts) - reported - b.jobs.countSince(now.Add(-jobLag))
	b.releaseJobs(0, func(j job) bool {
		surplus--
		return surplus >= 0 && now.Sub(j.began) >= jobLag
	})
}

func (l *jobList) countSince(t time.Time) (n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, j := range l.jobs {
		if j.began.After(t) {
			n++
		}
	}
	return n
}

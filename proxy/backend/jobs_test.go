package backend

import (
	"strconv"
	"testing"
)

func TestJobsAreBoundedAndReleasedOnce(t *testing.T) {
	pool, released := new(Pool), 0
	release := func(int64) { released++ }
	backends := make([]JobList, 64)
	for i := range maxJobs {
		b := &backends[i%len(backends)]
		b.poolCount = &pool.jobCount
		if !b.Hold(strconv.Itoa(i), release) {
			t.Fatalf("job %d was refused", i)
		}
	}
	b := &backends[0]
	if b.Hold("next", release) {
		t.Error("a full pool took a job")
	}
	b.End("0", 0)
	b.End("0", 0)
	if released != 1 || b.Hold("64", release) || !b.Hold("next", release) {
		t.Errorf("%d jobs were released; want one, and room for one with a new id", released)
	}
	b.close()
	if released != 1+maxJobs/len(backends) || b.Hold("late", release) {
		t.Errorf("%d jobs were released; want all of the backend, and no further one held", released)
	}
}

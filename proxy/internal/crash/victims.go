package crash

import (
	"context"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/timing"
)

const (
	// confirmWindow is how soon after its failure an engine must be seen down or restarted to count as crashed.
	confirmWindow = time.Minute
	// exitTime is for how long an engine may pass its health check after its crash.
	exitTime = 2 * time.Second
	// exitCheckGap is the time between two checks meanwhile.
	exitCheckGap = 200 * time.Millisecond
	// crashMemory is for how long a crashed engine counts against a request.
	crashMemory = 30 * time.Minute
	// shortRefusal also meets the requests that only ran beside the one at fault. longRefusal is for a request that has
	// crashed a further engine after that.
	shortRefusal = time.Minute
	longRefusal  = 10 * time.Minute
	// maxKeptVictims bounds the victims that are kept of one request.
	maxKeptVictims = 4
)

// victim is an engine that has failed under a request.
type victim struct {
	id       string
	backend  *backend.Backend // nil if a peer has named a backend that this node lacks
	restarts uint64           // of the engine, before the failure
	failedAt time.Time
	crashed  bool // it was seen down or restarted within confirmWindow
}

func newVictim(id string, b *backend.Backend, failedAt time.Time) victim {
	v := victim{id: id, backend: b, failedAt: failedAt}
	if b != nil {
		v.restarts, _ = b.Liveness()
	}
	return v
}

func (v victim) hasExpired() bool {
	age := time.Since(v.failedAt)
	return age > crashMemory || age > confirmWindow && !v.crashed
}

// victims are those of one request, the oldest first.
type victims []victim

// with adds a victim. A dying engine may fail several tries of the request, which count once.
func (all victims) with(latest victim) victims {
	all = slices.DeleteFunc(all, func(v victim) bool {
		isSameCrash := v.restarts == latest.restarts && latest.failedAt.Sub(v.failedAt) < confirmWindow
		return v.id == latest.id && (!v.crashed || isSameCrash)
	})
	return append(all[max(len(all)+1-maxKeptVictims, 0):], latest)
}

func (all victims) backendIDs() (ids []string) {
	for _, v := range all {
		ids = append(ids, v.id)
	}
	return ids
}

func (all victims) crashed() victims {
	return slices.DeleteFunc(slices.Clone(all), func(v victim) bool { return !v.crashed })
}

// checkEngines asks the engines of a suspect whether they have stopped, since clients retry sooner than health checks notice
// a crash. If some have, it gives the latest one exitTime to follow.
func (all victims) checkEngines(ctx context.Context) {
	if len(all) < maxCrashes {
		return
	}
	exitedBy := all[len(all)-1].failedAt.Add(exitTime)
	for {
		for i, v := range all {
			all[i].crashed = v.crashed || v.backend != nil && v.backend.HasStopped(ctx)
		}
		crashes := len(all.crashed())
		if crashes == 0 || crashes == len(all) || time.Now().After(exitedBy) || !timing.Sleep(ctx, exitCheckGap) {
			return
		}
	}
}

// refusedFor returns how much longer the request is refused, or 0.
func (all victims) refusedFor() time.Duration {
	crashed := all.crashed()
	if len(crashed) < maxCrashes {
		return 0
	}
	last, refusal := crashed[len(crashed)-1].failedAt, shortRefusal
	if last.Sub(crashed[maxCrashes-1].failedAt) >= shortRefusal {
		refusal = longRefusal
	}
	return max(time.Until(last.Add(refusal)), 0)
}

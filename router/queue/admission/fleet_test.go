package admission

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

// fakeFleet has a scheduler, and engines whose keys are letters. A pool's name lists its engines,
// such as "ab".
type fakeFleet struct {
	t         *testing.T
	scheduler *Scheduler
	now       time.Time
	engines   map[rune]*Engine
	reserves  []waitlist.Reserves
	readings  int
	waiters   uint64
	// unreserved is a pool to which the reserves don't apply.
	unreserved string
}

// usable is the memory of an engine that the lowest priority may fill. Another 250 are headroom.
const usable = 1000

// newFleet returns a fleet with the engines a, b and so on. Each runs one request, and has the
// given amount of usable memory free.
func newFleet(t *testing.T, free ...int64) *fakeFleet {
	f := &fakeFleet{t: t, now: time.Unix(1e9, 0), engines: make(map[rune]*Engine)}
	f.scheduler = NewScheduler(f, time.Hour)
	for i := range free {
		state := room.Engine{Memory: usable + 250, Prompts: usable - free[i], Sequences: 1, PrefillRate: 1e9}
		f.engines['a'+rune(i)] = &Engine{Engine: state, Key: 'a' + uint64(i), Requests: 1, SecondsPerEnd: 1}
	}
	return f
}

func (f *fakeFleet) AppendEngines(to []Engine, pool string) ([]Engine, bool) {
	for _, key := range pool {
		to = append(to, *f.engines[key])
		f.readings++
	}
	return to, pool != ""
}

func (f *fakeFleet) Reserves(pool string) []waitlist.Reserves {
	if pool == f.unreserved {
		return nil
	}
	return slices.Clone(f.reserves)
}

func (f *fakeFleet) ReserveScope(pool string) string { return pool }

func (f *fakeFleet) setFree(key rune, free int64) { f.engines[key].Prompts = usable - free }
func (f *fakeFleet) advance(d time.Duration)      { f.now = f.now.Add(d) }

// add queues a request of the lowest priority after those added before.
func (f *fakeFleet) add(name, pool string, size int64, edits ...func(*Waiter)) *Waiter {
	f.waiters++
	w := &Waiter{
		Entry:  waitlist.Entry{Pool: pool, Group: "group", Tenant: "team", Class: 5, Weight: 1, Since: f.now, Deadline: f.now.Add(time.Hour)},
		Demand: &Demand{Need: room.Need{Prompt: size, Length: room.Length(size), Prefill: size, Priority: room.Last}},
		ID:     WaiterID{Number: f.waiters}, Request: name,
	}
	for _, edit := range edits {
		edit(w)
	}
	f.scheduler.Add(w, f.now)
	return w
}

func withHome(key uint64, saves time.Duration) func(*Waiter) {
	return func(w *Waiter) { w.Demand.Homes = append(w.Demand.Homes, queuemsg.Home{Key: key, Saves: saves}) }
}

func maySplit(w *Waiter) { w.Demand.MaySplit = true }

// expect schedules, and compares the admitted waiters and their engines with a text such as
// "first:ab second:b".
func (f *fakeFleet) expect(want string) []Admission {
	f.t.Helper()
	admitted := f.scheduler.Schedule("group", f.now, nil)
	var words []string
	for _, a := range admitted {
		words = append(words, fmt.Sprint(a.Request, ":", keysOf(a.Grant)))
	}
	if got := strings.Join(words, " "); got != want {
		f.t.Fatalf("admitted %q, want %q", got, want)
	}
	return admitted
}

func keysOf(g Grant) (keys string) {
	for _, e := range g {
		keys += string(rune(e.Key))
	}
	return keys
}

func (f *fakeFleet) expectLimit(a Admission, key uint64, want int) {
	f.t.Helper()
	if got, isGranted := a.Grant.Find(key); got != want || !isGranted {
		f.t.Errorf("the grant is %v, want a limit of %d on engine %d", a.Grant, want, key)
	}
}

package queue

import (
	"testing"
	"time"

	"kvca/state/queuemsg"
)

// namedFleet has one group, and adopts any name for it.
type namedFleet struct {
	NoFleet
	own, adopted string
	until        time.Time
}

func (f *namedFleet) GroupModel(string) (own, adopted string, until time.Time) {
	return f.own, f.adopted, f.until
}

func (f *namedFleet) AdoptGroupModel(_, model string, until time.Time) {
	f.adopted = model
	f.until = until
}

func TestOnlyANodesOwnGroupNameIsRenewed(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		op       queuemsg.Op
		adopted  string
		want     string
		wantLeft time.Duration
	}{
		"a wait":                          {queuemsg.Wait, "aya", "llama", adoptFor},
		"an admission":                    {queuemsg.Admit, "", "llama", adoptFor},
		"an announcement of another name": {queuemsg.QueueNonEmpty, "aya", "aya", time.Second},
	} {
		sender, receiver, got := New(Config{}, nil), New(Config{}, nil), new(namedFleet)
		sender.SetFleet(&namedFleet{own: "llama", adopted: c.adopted, until: now.Add(time.Second)})
		receiver.SetFleet(got)
		receiver.cluster.adoptGroupModel(sender.cluster.addGroupModel(&queuemsg.Message{Op: c.op}, now), now)
		if got.adopted != c.want || got.until.Sub(now) != c.wantLeft {
			t.Errorf("%s: the receiver gets %q for %v, want %q for %v", name, got.adopted, got.until.Sub(now), c.want, c.wantLeft)
		}
	}
}

package member

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tinylib/msgp/msgp"

	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/ledger"
)

func TestNodesFormOneCluster(t *testing.T) {
	for _, n := range []int{2, 3, 5, 8} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			inVirtualTime(t, func(r *rig) { r.form(n) })
		})
	}
}

func TestLossyNetworkStillForms(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		r.net.SetPackets(0.2, 0.1, 0.1, 2*time.Millisecond, 5*time.Millisecond)
		r.form(5)
	})
}

func TestLoneNodeIsLiveAtOnce(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		n := r.start("a", "a", nil)
		r.within(time.Second, "a is alone", func() bool { return agree([]*node{n}) })
		<-n.Joined()
	})
}

// memberlist chooses the order of its probes at random. Half of the crashes are detected within 2.5
// s and nine of ten within 3.4 s, but occasionally no probe reaches the dead node for seconds. So
// the test checks the median.
func TestCrashIsDetectedSoon(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, size := range []int{2, 3, 5, 8} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			var took [5]time.Duration
			for i := range took {
				inVirtualTime(t, func(r *rig) {
					nodes := r.form(size)
					time.Sleep(3 * time.Second)
					nodes[size-1].crash()
					rest := nodes[:size-1]
					took[i] = r.within(20*time.Second, "the crash is known", func() bool { return agree(rest) })
					if s := rest[0].of(nodes[size-1].config.Name).State; s != Dead {
						t.Fatalf("the crashed node is %v, want dead", s)
					}
				})
			}
			if slices.Sort(took[:]); took[2] > 5*time.Second {
				t.Errorf("crashes were known after %v, want a median of 5 s at most", took)
			}
		})
	}
}

func TestPausedNodeBecomesSuspectAndRecovers(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(3)
		nodes[2].host.Pause()
		r.within(4*time.Second, "c is suspect", func() bool { return nodes[0].of("c").State == Suspect })
		nodes[2].host.Resume()
		r.within(4*time.Second, "c is alive again", func() bool { return nodes[0].of("c").State == Alive && agree(nodes) })
	})
}

func TestPartitionHealsByItself(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, lasts := range []time.Duration{5 * time.Second, time.Minute} {
		t.Run(lasts.String(), func(t *testing.T) {
			inVirtualTime(t, func(r *rig) {
				nodes := r.form(5)
				r.net.Partition([]string{"a", "b"}, []string{"c", "d", "e"})
				time.Sleep(lasts)
				r.net.Heal()
				r.within(10*time.Second, "the halves are one again", func() bool { return agree(nodes) })
			})
		})
	}
}

func TestAllPeersMayRestart(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(3)
		for _, n := range nodes[1:] {
			n.crash()
		}
		time.Sleep(30 * time.Second)
		for i, n := range nodes[1:] {
			n.host.Restart()
			nodes[i+1] = r.start(n.config.Name, n.config.Name, []string{"b", "c"})
		}
		r.within(10*time.Second, "the restarted find the one that stayed", func() bool { return agree(nodes) })
	})
}

func TestNodeThatLeavesIsSeenAsLeft(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(4)
		if err := nodes[3].Leave(2 * time.Second); err != nil {
			t.Fatal(err)
		}
		nodes[3].stop()
		rest := nodes[:3]
		r.within(time.Second, "d has left", func() bool {
			for _, n := range rest {
				if n.of("d").State != Left {
					return false
				}
			}
			return agree(rest)
		})
		if got := rest[0].counter("members", "state=left"); got != 1 {
			t.Fatalf("%v members counted as left", got)
		}
		time.Sleep(11 * time.Minute)
		for _, n := range rest {
			if left, lost := n.logs.lines("member left", "node=d"), n.logs.lines("member lost"); len(left) != 1 || len(lost) > 0 {
				t.Errorf("%s logged %q and %q", n.config.Name, left, lost)
			}
		}
		if s := rest[0].of("d").State; s != 99 {
			t.Fatalf("d is still listed: %v", s)
		}
	})
}

func TestSameNameReturns(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, c := range []struct {
		name   string
		host   string // the host on which it returns
		leaves bool
		away   time.Duration
		within time.Duration
	}{
		{"at once after leaving, elsewhere", "x", true, 0, 2 * time.Second},
		{"at once after leaving, same address", "c", true, 0, 2 * time.Second},
		{"at once after a crash, same address", "c", false, 0, 2 * time.Second},
		{"after a crash that is known, same address", "c", false, 5 * time.Second, 2 * time.Second},
		{"at once after a crash, elsewhere", "x", false, 0, 14 * time.Second},
		{"long after a crash, elsewhere", "x", false, 20 * time.Second, 2 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(r *rig) {
				nodes := r.form(4)
				old := nodes[2]
				if c.leaves {
					_ = old.Leave(2 * time.Second)
				}
				old.crash()
				<-old.done
				time.Sleep(c.away)
				old.host.Restart()
				nodes[2] = r.start(c.host, "c", []string{"a"})
				took := r.within(c.within, "the new boot is known", func() bool {
					for _, n := range nodes {
						if n.of("c").Meta.Boot != nodes[2].config.Meta.Boot {
							return false
						}
					}
					return agree(nodes)
				})
				t.Log(took)
				for _, n := range nodes {
					if got := n.counter("name_conflicts_total", ""); got != 0 {
						t.Errorf("%s counts %v conflicts of names", n.config.Name, got)
					}
				}
			})
		})
	}
}

func TestTwoLiveNodesOfOneNameAreReported(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(3)
		second := r.start("x", "b", []string{"a"})
		time.Sleep(2 * time.Minute)
		if got := nodes[0].logs.lines("two live nodes have the same name", "node=b"); len(got) != 1 {
			t.Errorf("a logged %d lines about it, want 1", len(got))
		}
		if got := second.logs.lines("two live nodes have the same name"); len(got) != 1 {
			t.Errorf("the second b logged %d lines about it, want 1", len(got))
		}
		if got := nodes[0].counter("name_conflicts_total", ""); got != 1 {
			t.Errorf("a counts %v conflicts, want 1", got)
		}
		if !agree(nodes) || nodes[0].of("b").Meta.Boot != nodes[1].config.Meta.Boot {
			t.Error("the first b lost its name")
		}
	})
}

func TestJoinRetriesUntilThePeerStarts(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		r.net.Host("b")
		a := r.start("a", "a", []string{"b"})
		start := time.Now()
		<-a.Joined()
		if took := time.Since(start); took > 100*time.Millisecond {
			t.Fatalf("the first round took %v though nobody was there", took)
		}
		time.Sleep(5 * time.Minute)
		b := r.start("b", "b", nil)
		r.within(6*time.Second, "a finds b", func() bool { return agree([]*node{a, b}) })
		if got := a.logs.lines("level=WARN", "join failed"); len(got) != 1 {
			t.Errorf("%d warnings of failed joins, want 1", len(got))
		}
		if a.counter("joins_total", "result=failed") < 50 || a.counter("joins_total", "result=ok") < 1 {
			t.Error("joins are not counted")
		}
	})
}

func TestFirstRoundEndsThoughNobodyAnswers(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		for _, h := range []string{"b", "c", "d", "e"} {
			r.net.Host(h)
		}
		r.net.Partition([]string{"a"})
		start := time.Now()
		<-r.start("a", "a", []string{"b", "c", "d", "e", "unknown"}).Joined()
		if took := time.Since(start); took > 3*time.Second {
			t.Fatalf("the first round took %v", took)
		}
	})
}

func TestFirstRoundFindsTheOnlyNodeThatRuns(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		hosts := []string{"old"}
		for i := range 40 {
			hosts = append(hosts, r.net.Host(fmt.Sprint("starting-", i)).Name())
		}
		r.start("old", "old", nil)
		r.net.Name("svc", hosts...)
		for _, name := range []string{"a", "b"} {
			n := r.start(name, name, []string{"svc"})
			<-n.Joined()
			if n.liveCount() < 2 {
				t.Errorf("%s is alone after its first round", name)
			}
		}
	})
}

func TestNameThatResolvesToManyJoinsAll(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		var nodes []*node
		r.net.Name("svc")
		for _, h := range []string{"a", "b", "c", "d", "e"} {
			nodes = append(nodes, r.start(h, h, []string{"svc"}))
		}
		time.Sleep(10 * time.Second)
		if agree(nodes) {
			t.Fatal("they found each other without a name")
		}
		r.net.Name("svc", "a", "b", "c", "d", "e", "gone")
		r.net.Host("gone")
		r.within(8*time.Second, "all that the name gives are one", func() bool { return agree(nodes) })
	})
}

func TestStoppedClusterIsQuiet(t *testing.T) {
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(3)
		for _, n := range nodes {
			n.stop()
		}
		start := time.Now()
		for _, n := range nodes {
			<-n.done
		}
		if took := time.Since(start); took > 3*time.Second {
			t.Fatalf("stopping took %v", took)
		}
	})
}

// largestUpdate returns an update with the given numbers of loads, runs and hashes per run. All
// values have the longest encoding.
func largestUpdate(loads, runs, hashes int) Update {
	const most = math.MaxUint64
	u := Update{From: strings.Repeat("n", maxName), Boot: most, CBR: 255, Sequence: most}
	for range loads {
		u.Loads = append(u.Loads, wire.Figure{Key: most, Load: ledger.Load{Novel: math.MaxInt64, Active: math.MaxInt64}})
	}
	for range runs {
		u.Runs = append(u.Runs, wire.Run{
			Key: most, Generation: most, Dropped: true, Step: wire.Announced, Announcement: most, Parent: most,
			Hashes: slices.Repeat([]uint64{most}, hashes),
		})
	}
	return u
}

func TestFullUpdateFitsPacketAndParses(t *testing.T) {
	for _, want := range []Update{
		largestUpdate(UpdateBytes/UpdateLoadBytes, 0, 0),
		largestUpdate(0, UpdateBytes/(UpdateRunBytes+UpdateHashBytes), 1),
		largestUpdate(0, 1, (UpdateBytes-UpdateRunBytes)/UpdateHashBytes),
	} {
		b := want.encode()
		got, err := parseUpdate(b)
		if err != nil || len(b) > maxFact || !isUpdate(b) || !reflect.DeepEqual(got, want) {
			t.Errorf("%d bytes parse as %+v, %v; want %+v in at most %d", len(b), got, err, want, maxFact)
		}
	}
}

func TestFactHasBytesOfReleasedNodes(t *testing.T) {
	for _, n := range []uint64{0, 127, 128, 1 << 8, 1 << 16, 1 << 32, math.MaxUint64} {
		f := Fact{Kind: departure, Subject: strings.Repeat("s", 40), Version: n, Value: n}
		want := msgp.AppendString(msgp.AppendUint8(msgp.AppendArrayHeader(nil, factFields), uint8(f.Kind)), f.Subject)
		want = msgp.AppendString(msgp.AppendUint64(msgp.AppendUint64(want, n), n), "")
		got, err := AppendFact(nil, &f)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("got %x, %v; want %x", got, err, want)
		}
	}
}

func FuzzParseUpdate(f *testing.F) {
	seed := largestUpdate(1, 2, 3)
	f.Add(seed.encode())
	f.Add([]byte("\x97\x00\xa1n\x01\x02\x03\xdd\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, b []byte) {
		u, err := parseUpdate(b)
		if err != nil {
			return
		}
		again, err := parseUpdate(u.encode())
		if err != nil || !reflect.DeepEqual(again, u) {
			t.Errorf("%+v comes back as %+v, %v", u, again, err)
		}
	})
}

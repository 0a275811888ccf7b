package keyring

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

var noon = time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)

func fileWith(modified time.Time, keys ...string) *File {
	f := &File{Contents: Contents{Tenants: map[string]string{"main": "{}"}, Keys: map[string]string{}}, Modified: modified}
	for _, key := range keys {
		f.Keys[key] = "of main"
	}
	return f
}

// started returns a node that has heard a peer, which may be nil.
func started(node string, peer *Replica, f *File) *Replica {
	r := NewReplica(node)
	r.ReadFile(f, noon)
	if peer != nil {
		r.Merge(peer.Since(0), noon)
	}
	r.Settle(noon)
	return r
}

func wantKeys(t *testing.T, r *Replica, want string) {
	t.Helper()
	if got := strings.Join(slices.Sorted(maps.Keys(r.Active().Keys)), " "); got != want {
		t.Errorf("the valid keys are %q, want %q", got, want)
	}
}

func TestEntriesMergeToTheSameInAnyOrder(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		entries := make([]Entry, 30)
		for i := range entries {
			entries[i] = Entry{fmt.Sprint(keyPrefix, dice.IntN(5)), fmt.Sprint(dice.IntN(3)), dice.Int64N(5) - 2}
		}
		one, other := NewReplica("a"), NewReplica("b")
		one.Merge(entries, noon)
		dice.Shuffle(len(entries), func(i, j int) { entries[i], entries[j] = entries[j], entries[i] })
		other.Merge(entries, noon)
		if one.Digest() != other.Digest() || !maps.Equal(one.Keys(), other.Keys()) {
			t.Fatalf("one order gives %v, and another %v", one.Keys(), other.Keys())
		}
	}
}

func TestARevocationWinsOverARestorationThatHasNotSeenIt(t *testing.T) {
	a := started("a", nil, fileWith(noon, "good", "leaked"))
	a.ReadFile(fileWith(noon, "good"), noon)
	b := started("b", a, fileWith(noon, "good"))
	a.ReadFile(fileWith(noon, "good", "leaked"), noon.Add(time.Hour))
	wantKeys(t, a, "good leaked")
	b.Revoke("leaked", noon.Add(-time.Hour))
	a.Merge(b.Since(0), noon)
	wantKeys(t, a, "good")
}

func TestALateCopyOfAFileRestoresNoKey(t *testing.T) {
	a := started("a", nil, fileWith(noon, "good"))
	b := started("b", a, fileWith(noon, "good"))
	a.ReadFile(fileWith(noon, "good", "new"), noon)
	a.Revoke("new", noon)
	b.Merge(a.Since(0), noon)
	b.ReadFile(fileWith(noon, "good", "new"), noon)
	wantKeys(t, b, "good")
}

func TestAStartAppliesOnlyAFileThatIsNew(t *testing.T) {
	before := started("a", nil, fileWith(noon.Add(-2*time.Hour), "good", "leaked"))
	before.ReadFile(fileWith(noon.Add(-time.Hour), "good"), noon)
	before.ReadFile(fileWith(noon.Add(-time.Hour), "good", "new"), noon)
	for name, c := range map[string]struct {
		file *File
		want string
	}{
		"edited":             {fileWith(noon, "good", "team"), "good team"},
		"known":              {fileWith(noon, "good"), "good new"},
		"older":              {fileWith(noon.Add(-3*time.Hour), "good", "team"), "good new team"},
		"with a revoked key": {fileWith(noon, "leaked", "good", "team"), "good new team"},
	} {
		t.Run(name, func(t *testing.T) { wantKeys(t, started("a", before, c.file), c.want) })
	}
}

func TestOnlyTheOldestRevocationsAreForgotten(t *testing.T) {
	r := NewReplica("a")
	for i := range maxRemoved + 1 {
		r.AddKey(fmt.Sprint(i), "of main", noon)
		r.revoke(fmt.Sprint(i), int64(i), false)
	}
	r.trim()
	wantKeys(t, r, "")
	if r.isRevoked("0") || !r.isRevoked("1") || len(r.entries) != 2*maxRemoved {
		t.Errorf("it has %d entries", len(r.entries))
	}
}

func TestAFileThatAPeerHasHadFirstIsNotReportedAsIgnored(t *testing.T) {
	b := started("b", nil, fileWith(noon, "good"))
	a := started("a", b, fileWith(noon, "good"))
	a.ReadFile(fileWith(noon, "good", "new"), noon)
	b = started("b", a, fileWith(noon, "good", "new"))
	if b.Revoke("new", noon); fmt.Sprint(b.Conflicts()) != "{[] [] []}" {
		t.Errorf("it reports %+v", b.Conflicts())
	}
}

func wantConflicts(t *testing.T, r *Replica, want string) {
	t.Helper()
	if got := fmt.Sprint(r.Conflicts()); got != want {
		t.Errorf("the conflicts are %s, want %s", got, want)
	}
}

func TestRepairingAFileRestoresOnlyTheKeysThatItsFaultHasRevoked(t *testing.T) {
	r := started("a", nil, fileWith(noon, "good", "leaked"))
	r.Revoke("leaked", noon)
	wantConflicts(t, r, "{[] [] []}")
	r.ReadFile(fileWith(noon), noon)
	r.ReadFile(fileWith(noon, "good", "leaked"), noon)
	wantKeys(t, r, "good")
	wantConflicts(t, r, "{[] [leaked] []}")

	r.ReadFile(fileWith(noon), noon)
	r.Revoke("good", noon) // while the file is faulty
	r.ReadFile(fileWith(noon, "good"), noon)
	wantKeys(t, r, "")

	a := started("a", nil, fileWith(noon, "good", "leaked"))
	a.ReadFile(fileWith(noon, "good"), noon)
	b := started("b", a, fileWith(noon, "good", "leaked"))
	b.ReadFile(fileWith(noon), noon)
	b.ReadFile(fileWith(noon, "good", "leaked"), noon)
	wantKeys(t, b, "good")
}

func TestACopyOfAPeersFileRestoresNoKeyButAnUndoDoes(t *testing.T) {
	a := started("a", nil, fileWith(noon, "good", "leaked"))
	b := started("b", a, fileWith(noon, "good", "leaked"))
	b.ReadFile(fileWith(noon, "good"), noon)
	b.ReadFile(fileWith(noon, "good", "leaked"), noon)
	wantKeys(t, b, "good leaked")

	b.ReadFile(fileWith(noon, "good"), noon)
	a.ReadFile(fileWith(noon, "good", "leaked", "new"), noon)
	b.Merge(a.Since(0), noon)
	b.ReadFile(fileWith(noon, "good", "leaked", "new"), noon)
	wantKeys(t, b, "good new")
}

func TestAnIgnoredRemovalIsReportedUntilTheKeyIsRevoked(t *testing.T) {
	before := started("a", nil, fileWith(noon, "good"))
	before.ReadFile(fileWith(noon, "good", "leaked"), noon)
	r := started("a", before, fileWith(noon, "good"))
	r.ReadFile(fileWith(noon, "good", "new"), noon)
	r = started("a", r, fileWith(noon, "good", "new"))
	wantConflicts(t, r, "{[leaked] [] []}")
	r.Revoke("leaked", noon)
	wantConflicts(t, r, "{[] [] []}")
}

func TestNodesThatStartWithDifferentFilesAreReportedInEitherOrder(t *testing.T) {
	stale := started("a", nil, fileWith(noon, "good", "leaked"))
	wantConflicts(t, started("b", stale, fileWith(noon, "good")), "{[leaked] [] []}")
	current := started("b", nil, fileWith(noon, "good"))
	current.Merge(started("a", current, fileWith(noon, "good", "leaked")).Since(0), noon)
	wantConflicts(t, current, "{[leaked] [] []}")
}

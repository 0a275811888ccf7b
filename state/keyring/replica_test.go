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

// host is a node with its clock, which each step advances by a minute.
type host struct {
	*Replica
	name string
	now  *time.Time
}

func newClock() *time.Time { return new(time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)) }

func (h *host) tick() time.Time {
	*h.now = h.now.Add(time.Minute)
	return *h.now
}

// file takes keys as NAME or TENANT/NAME, and tenants as NAME={JSON FIELDS}. It always has the tenant main.
func file(words ...string) *File {
	f := &File{Contents: Contents{map[string]string{}, map[string]string{}}, Defaults: map[string]string{"weight": "1"}}
	for _, word := range append([]string{"main="}, words...) {
		if name, fields, isTenant := strings.Cut(word, "="); isTenant {
			if !strings.Contains(fields, "weight") {
				fields = strings.TrimPrefix(fields+`,"weight":1`, ",")
			}
			f.Tenants[name] = fmt.Sprintf(`{"name":%q,%s}`, name, fields)
			continue
		}
		tenant, key, hasTenant := strings.Cut(word, "/")
		if !hasTenant {
			tenant, key = "main", word
		}
		f.Keys[key] = fmt.Sprintf(`{"tenant":%q}`, tenant)
	}
	return f
}

// join starts a node without state and connects it to the given peers.
func join(clock *time.Time, name string, f *File, peers ...*host) *host {
	return (&host{NewReplica(name, nil, ""), name, clock}).start(f, peers)
}

// restart restarts a node from its saved state. The file counts as just written, unless it has a
// modification time.
func (h *host) restart(f *File, peers ...*host) {
	h.Replica = NewReplica(h.name, h.Since(0), h.LastFile())
	h.start(f, peers)
}

func (h *host) start(f *File, peers []*host) *host {
	h.edit(f)
	h.hear(peers...)
	h.Settle(h.tick(), len(peers) > 0)
	h.hear(peers...)
	return h
}

func (h *host) edit(f *File, peers ...*host) {
	if f.Modified.IsZero() {
		f.Modified = h.tick()
	}
	h.ReadFile(f, h.tick())
	h.hear(peers...)
}

// hear exchanges all entries with some peers, until their digests match.
func (h *host) hear(peers ...*host) {
	for slices.ContainsFunc(peers, func(p *host) bool { return p.Digest() != h.Digest() }) {
		for _, p := range peers {
			h.Merge(p.Since(0), *h.now)
			p.Merge(h.Since(0), *p.now)
			p.Settle(*p.now, true)
		}
	}
}

func (h *host) workingKeys() string {
	c := Contents{h.active.Tenants, maps.Clone(h.active.Keys)}
	maps.DeleteFunc(c.Keys, func(_, value string) bool { return c.Tenants[tenantOf(value)] == "" })
	return strings.Join(slices.Sorted(maps.Keys(c.Keys)), " ")
}

func (h *host) want(t *testing.T, keys, conflicts string) {
	t.Helper()
	if got, found := h.workingKeys(), fmt.Sprint(h.Conflicts()); got != keys || found != conflicts {
		t.Errorf("%s has the keys %q and the conflicts %s, want %q and %s", h.name, got, found, keys, conflicts)
	}
}

func (h *host) wantTenant(t *testing.T, name, fields string) {
	t.Helper()
	want := file(name + "=" + fields)
	if got := h.active.Tenants[name]; !maps.Equal(settingsOf(got, want.Defaults), settingsOf(want.Tenants[name], want.Defaults)) {
		t.Errorf("%s has the tenant %s, want %s", h.name, got, want.Tenants[name])
	}
}

const none = "{[] [] []}"

// pair returns two nodes with the same file.
func pair(words ...string) (a, b *host) {
	a = join(newClock(), "a", file(words...))
	return a, join(a.now, "b", file(words...), a)
}

func TestEntriesMergeToTheSameInAnyOrder(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		entries := make([]Entry, 30)
		for i := range entries {
			name := []string{"key 1", "key 2", "tenant t", `setting t ["x"]`, `setting t ["y","z"]`}[dice.IntN(5)]
			entries[i] = Entry{name, []string{"", `{"x":1}`, "2"}[dice.IntN(3)], dice.Int64N(5) - 2}
		}
		one := NewReplica("a", entries, "")
		dice.Shuffle(len(entries), func(i, j int) { entries[i], entries[j] = entries[j], entries[i] })
		if other := NewReplica("b", entries, ""); one.Digest() != other.Digest() || fmt.Sprint(one.active) != fmt.Sprint(other.active) {
			t.Fatalf("one order gives %v, and another %v", one.active, other.active)
		}
	}
}

func TestARevocationWinsOverARestorationThatHasNotSeenIt(t *testing.T) {
	for _, skew := range []time.Duration{-time.Hour, time.Hour} {
		a, b := pair("good", "leaked")
		b.Revoke("leaked", b.now.Add(skew))
		for range 3 {
			a.Revoke("leaked", a.tick())
			a.Restore("leaked")
		}
		a.hear(b)
		a.want(t, "good", none)

		stale := join(a.now, "c", file("good"), a)
		a.Restore("leaked")
		a.hear(stale)
		a.want(t, "good leaked", none)
	}
}

func TestAStartAppliesWhatTheFileHasChanged(t *testing.T) {
	older := file("good", "leaked", "team")
	older.Modified = *newClock()
	for name, c := range map[string]struct {
		file            *File
		keys, conflicts string
	}{
		"edited":             {file("good", "team"), "good team", none},
		"an earlier version": {file("good"), "good", none},
		"with a removed key": {file("good", "new", "leaked"), "good new", "{[] [leaked] []}"},
		"older":              {older, "good new", "{[new] [leaked team] []}"},
	} {
		t.Run(name, func(t *testing.T) {
			a := join(newClock(), "a", file("good", "leaked"))
			a.edit(file("good"))
			a.edit(file("good", "new"))
			a.name = "renamed"
			a.restart(c.file)
			a.want(t, c.keys, c.conflicts)
		})
	}
}

func TestEditIsNotMistakenForABackupAfterTheClockWentBack(t *testing.T) {
	a := join(newClock(), "a", file("good", "leaked"))
	*a.now = a.now.Add(-time.Hour)
	a.restart(file("good"))
	a.want(t, "good", none)
}

func TestANodeThatHasLostItsStateAsksItsPeersOnlyForItsOwnFile(t *testing.T) {
	a, b := pair("good", "leaked", "team")
	join(a.now, "c", file("good"), a, b).want(t, "good leaked team", "{[leaked team] [] []}")
	b = join(a.now, "b", file("good", "team"))
	b.restart(file("good", "team")) // it has not heard from a peer yet
	a.hear(b)
	a.want(t, "good team", none)
}

func TestOnlyTheNodeThatRemovedAKeyRestoresIt(t *testing.T) {
	a, b := pair("good", "leaked")
	a.edit(file("good"), b)
	b.edit(file(), a) // a typo
	b.edit(file("good", "leaked"), a)
	b.want(t, "good", "{[] [leaked] []}")
	a.edit(file("good", "leaked"), b)
	b.want(t, "good leaked", none)

	a.edit(file("good"))
	a.Revoke("leaked", a.tick())
	a.edit(file("good", "leaked"))
	a.want(t, "good", "{[] [leaked] []}")
}

func TestEditsOfDifferentSettingsAllHold(t *testing.T) {
	a, b := pair("good", `main="limits":{"concurrent":2,"burst":"5s"}`)
	a.edit(file("good", `main="models":["m"],"limits":{"concurrent":2}`))
	b.restart(file("good", `main="weight":2,"limits":{"concurrent":3,"burst":"5s"}`))
	a.hear(b)
	a.wantTenant(t, "main", `"models":["m"],"weight":2,"limits":{"concurrent":3}`)

	a.edit(file("good", `devs="models":["small"],"weight":3`, "devs/ann"))
	b.restart(file("good", "devs=", "devs/bob"), a)
	b.wantTenant(t, "devs", `"models":["small"],"weight":3`)
	b.wantTenant(t, "main", "")
}

func TestAnEditOfAnOutdatedTenantIsReported(t *testing.T) {
	a, b := pair("good")
	a.edit(file("good", `main="models":["m"]`), b)
	b.want(t, "good", none)
	b.edit(file("good", `main="weight":2`), a)
	b.want(t, "good", "{[] [] [main]}")
	b.edit(file("good", `main="models":["m"],"weight":2`), a)
	b.want(t, "good", none)
}

func TestAChangeAtAStartLosesToALaterOne(t *testing.T) {
	a, b := pair("good")
	monday := file("good", `main="weight":2`)
	monday.Modified = b.tick()
	a.edit(file("good", `main="weight":3`))
	b.restart(monday, a)
	b.wantTenant(t, "main", `"weight":3`)
}

// A node of the last release writes and reads only a tenant's own entry.
func TestATenantsEntryIsCompleteAndReplacesEarlierSettings(t *testing.T) {
	a, b := pair("good")
	a.edit(file("good", `main="models":["m"]`), b)
	b.edit(file("good", `main="weight":2`), a)
	if got, want := a.get("tenant main").Value, `{"models":["m"],"name":"main","weight":2}`; got != want {
		t.Errorf("the entry is %s, want %s", got, want)
	}
	a.Merge([]Entry{{"tenant main", `{"name":"main","weight":4}`, a.tick().UnixMilli()}}, *a.now)
	a.wantTenant(t, "main", `"weight":4`)
}

func TestDeletingATenantEndsAllItsKeysAndSettings(t *testing.T) {
	a, b := pair("good", "team=", "team/listed", "team/moved")
	a.edit(file("good", `team="trusted":true`, "team/listed", "team/moved"), b)
	a.AddKey("created", `{"tenant":"team"}`, a.tick())
	b.AddKey("unseen", `{"tenant":"team"}`, b.tick())
	*a.now = a.now.Add(-time.Hour)
	a.edit(file("good", "moved"), b)
	if !a.isRevoked("created") {
		t.Error("the created key is not revoked")
	}
	a.edit(file("good", "moved", "team=", "team/listed"), b)
	a.want(t, "good listed moved", none)
	a.wantTenant(t, "team", "")
}

func TestAFaultyEntryCountsAsUnchanged(t *testing.T) {
	a, b := pair("good", `team="weight":2`, "team/ann")
	b.edit(file("good", `team="weight":3`, "team/ann"), a)
	faulty := file("good")
	faulty.Unread = []string{"team", "ann"}
	a.restart(faulty, b)
	a.edit(file("good", `team="weight":2,"trusted":true`, "team/ann"))
	a.want(t, "ann good", "{[] [] [team]}")
	a.wantTenant(t, "team", `"weight":3,"trusted":true`)
}

func TestJoiningNodeNeverEnablesAnonymousAccess(t *testing.T) {
	for _, hasRunAlone := range []bool{false, true} {
		clock := newClock()
		var team *host
		if hasRunAlone {
			team = join(clock, "team", file(Anonymous))
			team.want(t, Anonymous, none)
		}
		a := join(clock, "a", file("good"))
		if !hasRunAlone {
			team = join(clock, "team", file(Anonymous), a)
		}
		team.hear(a)
		team.want(t, "good", "{[good] [anonymous] []}")
		a.restart(file("good", Anonymous), team)
		team.want(t, "anonymous good", "{[good] [] []}")
	}
}

func TestJoiningNodeDoesNotEnableAnonymousAccessInAClusterOfTheLastRelease(t *testing.T) {
	a := join(newClock(), "a", file("good"), join(newClock(), "b", file("good")))
	withoutFounder := slices.DeleteFunc(a.Since(0), func(e Entry) bool { return e.IsRevocation() })
	earlier := &host{NewReplica("earlier", withoutFounder, ""), "earlier", a.now}
	join(a.now, "team", file(Anonymous), earlier).want(t, "good", "{[good] [anonymous] []}")
}

func TestJoiningNodeKeepsExistingAnonymousAccess(t *testing.T) {
	a := join(newClock(), "a", file(Anonymous))
	join(a.now, "team", file(), a).want(t, Anonymous, "{[anonymous] [] []}")
}

func TestNodesThatStartWithDifferentFilesKeepAllKeys(t *testing.T) {
	a := join(newClock(), "a", file("good", "chat=", "chat/ann"))
	b := join(a.now, "b", file("good", "batch=", "batch/bob", `main="weight":2`), a)
	a.edit(file("good", "new", "chat=", "chat/ann"), b)
	a.want(t, "ann bob good new", "{[bob] [] []}")
	b.want(t, "ann bob good new", "{[ann] [] [main]}")
}

func TestOnlyKeysThatNoFileListsAreRevokedAsUnlisted(t *testing.T) {
	a, b := pair("good")
	b.edit(file("good", "team"), a)
	a.AddKey("created", `{"tenant":"main"}`, a.tick())
	a.RevokeUnlisted([]string{"good", "team", "created"}, a.tick())
	a.want(t, "good team", none)
}

func TestOnlyTheOldestRevocationsAreForgotten(t *testing.T) {
	r := NewReplica("a", nil, "")
	for i := range maxRemoved + 1 {
		r.AddKey(fmt.Sprint(i), "of main", *newClock())
		r.Revoke(fmt.Sprint(i), time.UnixMilli(int64(i)))
	}
	if len(r.active.Keys) > 0 || r.isRevoked("0") || !r.isRevoked("1") || len(r.entries) != 2*maxRemoved {
		t.Errorf("it has %d entries", len(r.entries))
	}
}

func TestRepeatedRevocationsKeepTheEntryShort(t *testing.T) {
	r := NewReplica("a", nil, "")
	for range 10 * maxUndone {
		r.Revoke("leaked", *newClock())
	}
	if e := r.get(revokedPrefix + "leaked"); !e.IsRevocation() || len(e.revocations()) != maxUndone+2 {
		t.Errorf("the entry is %+v", e)
	}
}

package tenant

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/filewatch"
)

// logBuffer is a log that can be read while it is written.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *logBuffer) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(p)
}

// take returns what was logged since the last call.
func (j *logBuffer) take() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	defer j.text.Reset()
	return j.text.String()
}

func openLogged(t *testing.T, text string) (*Directory, *logBuffer) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys.yaml")
	rewrite(t, path, text)
	var j logBuffer
	d, err := Open(path, slog.New(slog.NewTextHandler(&j, nil)))
	if err != nil {
		t.Fatal(err)
	}
	return d, &j
}

func (d *Directory) has(key string) bool {
	_, err := d.Find(http.Header{"X-Api-Key": {key}})
	return err == nil
}

func TestReloadLogsTheNamesOfChangedTenants(t *testing.T) {
	d, log := openLogged(t, "tenants:\n- {name: gone, keys: ["+someHash(1)+"]}\n- {name: same, keys: ["+someHash(2)+"]}\n- {name: other, keys: ["+someHash(3)+"], class: 1, cache_salt: before}\n")
	log.take()
	rewrite(t, d.path, "tenants:\n- {name: fresh, keys: ["+someHash(1)+"]}\n- {name: same, keys: ["+someHash(2)+"]}\n- {name: other, keys: ["+someHash(4)+"], class: 2, cache_salt: after, per_model: {m: {concurrent: 1}}}\nanonymous: {}\n")
	if err := d.Reload(); err != nil {
		t.Fatal(err)
	}
	got := log.take()
	for _, want := range []string{`added="fresh, anonymous"`, "removed=gone", `changed="other: cache_salt class per_model keys"`, "tenants=4 keys=3"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %s in %s", want, got)
		}
	}
	for _, secret := range []string{"before", "after", someHash(4)[7:20], "same"} {
		if strings.Contains(got, secret) {
			t.Errorf("%s in %s", secret, got)
		}
	}
	if err := d.Reload(); err != nil || !strings.Contains(log.take(), "stay the same") {
		t.Errorf("second reload: %v, %s", err, log.take())
	}
}

func TestDeletedFileChangesNothing(t *testing.T) {
	d, _ := openLogged(t, twoTenants(""))
	if err := os.Remove(d.path); err != nil {
		t.Fatal(err)
	}
	if err := d.Reload(); !errors.Is(err, os.ErrNotExist) || !d.has(acmeKey) || !d.has(otherKey) {
		t.Errorf("got %v", err)
	}
}

// watched runs a Directory's file watcher in virtual time.
func watched(t *testing.T, text string, play func(d *Directory, log *logBuffer)) {
	d, log := openLogged(t, text)
	log.take()
	simtest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			d.Run(ctx)
		}()
		time.Sleep(time.Millisecond) // so that steps of filewatch.Interval fall between two polls
		play(d, log)
		cancel()
		simtest.Receive(t, ended)
	})
}

func TestChangedFileIsLoadedOnceItIsStable(t *testing.T) {
	watched(t, twoTenants(""), func(d *Directory, log *logBuffer) {
		time.Sleep(5 * filewatch.Interval)
		if got := log.take(); got != "" {
			t.Errorf("nothing changed, logged %s", got)
		}
		rewrite(t, d.path, "tenants:\n- {name: acme}\n") // half written, but valid
		time.Sleep(filewatch.Interval)
		rewrite(t, d.path, twoTenants("- {name: third, keys: ["+Hash("third")+"]}\n"))
		time.Sleep(filewatch.Interval)
		if !d.has(acmeKey) || d.has("third") {
			t.Error("a file that changes was taken")
		}
		time.Sleep(filewatch.Interval)
		if got := log.take(); !d.has("third") || strings.Count(got, "\n") != 1 || !strings.Contains(got, "added=third") {
			t.Errorf("logged %s", got)
		}
	})
}

func TestFileWithFaultsIsLoggedOnce(t *testing.T) {
	watched(t, twoTenants(""), func(d *Directory, log *logBuffer) {
		rewrite(t, d.path, "tenants: [}")
		time.Sleep(10 * filewatch.Interval)
		if got := log.take(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "stays active") || !d.has(acmeKey) {
			t.Errorf("logged %s", got)
		}
		os.Remove(d.path)
		time.Sleep(10 * filewatch.Interval)
		if got := log.take(); strings.Count(got, "\n") != 1 || !d.has(acmeKey) {
			t.Errorf("logged %s", got)
		}
		rewrite(t, d.path, "anonymous: {}")
		time.Sleep(3 * filewatch.Interval)
		if d.has(acmeKey) || len(d.Tenants()) != 1 {
			t.Error("the repaired file was not taken")
		}
	})
}

// A mounted Secret changes through a symlink to another directory, and its modification times can
// be anything.
func TestFileBehindAChangedSymlinkIsLoaded(t *testing.T) {
	dir := t.TempDir()
	at := time.Unix(1e9, 0)
	for name, key := range map[string]string{"one": "key-1", "two": "key-2"} {
		path := filepath.Join(dir, name)
		rewrite(t, path, "tenants:\n- {name: acme, keys: ["+Hash(key)+"]}\n")
		os.Chtimes(path, at, at)
	}
	link := filepath.Join(dir, "keys.yaml")
	os.Symlink("one", link)
	d, err := Open(link, nil)
	if err != nil {
		t.Fatal(err)
	}
	os.Remove(link)
	os.Symlink("two", link)
	if !d.changed() {
		t.Error("want the change seen")
	}
	if err := d.Reload(); err != nil || !d.has("key-2") {
		t.Errorf("got %v", err)
	}
}

func (d *Directory) changed() bool {
	_, hasChanged := d.changedFiles()
	return hasChanged
}

func TestSaltFilesAreWatchedToo(t *testing.T) {
	dir := t.TempDir()
	salt := filepath.Join(dir, "salt")
	rewrite(t, salt, "one")
	path := filepath.Join(dir, "keys.yaml")
	rewrite(t, path, "anonymous: {cache_salt_file: salt}")
	d, err := Open(path, nil)
	if err != nil {
		t.Fatal(err)
	}
	rewrite(t, salt, "other")
	if !d.changed() {
		t.Error("want the change seen")
	}
	if err := d.Reload(); err != nil || d.Tenants()[0].CacheSalt != "other" || d.changed() {
		t.Errorf("got %v, %q", err, d.Tenants()[0].CacheSalt)
	}
}

func TestOpenFileIsWarnedOf(t *testing.T) {
	for _, c := range []struct {
		mode os.FileMode
		text string
		want string
	}{
		{0o600, "anonymous: {models: [m], cache_salt: s}", ""},
		{0o644, "anonymous: {models: [m]}", ""},
		{0o644, "anonymous: {cache_salt: s}", "may read"},
		{0o646, "anonymous: {}", "may write"},
	} {
		d, log := openLogged(t, c.text)
		log.take()
		if err := os.Chmod(d.path, c.mode); err != nil {
			t.Fatal(err)
		}
		d.warn(d.snapshot.Load(), d.snapshot.Load())
		if got := log.take(); (c.want == "") != (got == "") || !strings.Contains(got, c.want) {
			t.Errorf("%v %s: logged %q", c.mode, c.text, got)
		}
	}
}

func TestVariableInTheKeysFileIsLogged(t *testing.T) {
	_, log := openLogged(t, "anonymous:\n  models: [\"${MODEL}\"]\n")
	if got := log.take(); !strings.Contains(got, "models: ${MODEL} is taken as written") {
		t.Errorf("logged %q", got)
	}
}

func TestTenantsWhoseKeysHaveAllExpiredAreWarnedOf(t *testing.T) {
	_, log := openLogged(t, "tenants:\n- {name: empty}\n- {name: late, keys: [{hash: "+someHash(1)+", expires: 2001-01-01}]}\n- {name: fine, keys: ["+someHash(2)+"]}\nanonymous: {}\n")
	if got := log.take(); !strings.Contains(got, "tenants=late") {
		t.Errorf("logged %s", got)
	}
}

func TestRequestsAreFoundWhileTheFileChanges(t *testing.T) {
	d, _ := openLogged(t, twoTenants(""))
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 200 {
				if !d.has(acmeKey) {
					t.Error("a key that is in both files was not found")
					return
				}
			}
		})
	}
	for i := range 20 {
		rewrite(t, d.path, twoTenants(strings.Repeat("\n", i)))
		if err := d.Reload(); err != nil {
			t.Error(err)
		}
	}
	all.Wait()
}

// open writes a keys file and opens it.
func open(t testing.TB, text string) *Directory {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys.yaml")
	rewrite(t, path, text)
	d, err := Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func rewrite(t testing.TB, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

const (
	acmeKey  = "kvca-acme"
	otherKey = "kvca-other"
	oldKey   = "kvca-old"
)

func twoTenants(extra string) string {
	return "tenants:\n- name: acme\n  keys: [" + Hash(acmeKey) + ", {hash: " + Hash(oldKey) + ", expires: 2001-02-03}]\n- name: other\n  keys: [" + Hash(otherKey) + "]\n" + extra
}

func TestKeyIsFoundWhereverClientsPutIt(t *testing.T) {
	d := open(t, twoTenants(""))
	for _, c := range []struct {
		header http.Header
		name   string
		err    error
	}{
		{http.Header{"Authorization": {"Bearer " + acmeKey}}, "acme", nil},
		{http.Header{"Authorization": {"bearer   " + acmeKey + " "}}, "acme", nil},
		{http.Header{"X-Api-Key": {otherKey}}, "other", nil},
		{http.Header{"Api-Key": {otherKey}}, "other", nil},
		{http.Header{"Authorization": {"Bearer " + acmeKey}, "X-Api-Key": {acmeKey}, "Api-Key": {acmeKey}}, "acme", nil},
		{http.Header{"Authorization": {"Bearer "}, "X-Api-Key": {acmeKey}}, "acme", nil},
		{http.Header{"Authorization": {"Basic dXNlcjpwYXNz"}, "X-Api-Key": {acmeKey}}, "acme", nil},
		{http.Header{"Authorization": {"Bearer " + acmeKey}, "X-Api-Key": {otherKey}}, "", ErrTwoKeys},
		{http.Header{"X-Api-Key": {acmeKey, otherKey}}, "", ErrTwoKeys},
		{http.Header{"X-Api-Key": {acmeKey}, "Api-Key": {"wrong"}}, "acme", nil},
		{http.Header{"Authorization": {"Bearer wrong"}, "X-Api-Key": {oldKey}, "Api-Key": {otherKey}}, "other", nil},
		{http.Header{"Authorization": {"Bearer wrong"}, "X-Api-Key": {"other"}}, "", ErrUnknownKey},
		{http.Header{"Authorization": {"Bearer wrong"}, "X-Api-Key": {oldKey}}, "", ErrExpiredKey},
		{http.Header{"X-Api-Key": {acmeKey, "a", "b", "c"}}, "", ErrTwoKeys},
		{http.Header{}, "", ErrNoKey},
		{http.Header{"Authorization": {"Basic dXNlcjpwYXNz"}}, "", ErrUnclearKey},
		{http.Header{"Authorization": {acmeKey}}, "", ErrUnclearKey},
		{http.Header{"Authorization": {"Token " + acmeKey}, "X-Api-Key": {""}}, "", ErrUnclearKey},
		{http.Header{"Authorization": {"Bearer"}, "X-Api-Key": {""}}, "", ErrNoKey},
		{http.Header{"Authorization": {"Bearer " + acmeKey + "x"}}, "", ErrUnknownKey},
		{http.Header{"Authorization": {"Bearer " + Hash(acmeKey)}}, "", ErrUnknownKey},
		{http.Header{"X-Api-Key": {strings.Repeat("k", 1<<20)}}, "", ErrUnknownKey},
		{http.Header{"X-Api-Key": {oldKey}}, "", ErrExpiredKey},
	} {
		found, err := d.Find(c.header)
		if !errors.Is(err, c.err) || (found.Tenant == nil) != (c.name == "") || found.Tenant != nil && found.Name != c.name {
			t.Errorf("%.80v: got %+v, %v", c.header, found, err)
		}
		if err != nil && strings.Contains(err.Error(), "kvca-") {
			t.Errorf("%v shows the key", err)
		}
	}
}

func TestKeyOfMaximalLengthIsFound(t *testing.T) {
	key := strings.Repeat("k", MaxKeyBytes)
	d := open(t, "tenants:\n- name: acme\n  keys: ["+Hash(key)+"]\n")
	if found, err := d.Find(http.Header{"X-Api-Key": {key}}); err != nil || found.Name != "acme" {
		t.Errorf("got %v, %v", found, err)
	}
}

func TestAnonymousIsForRequestsWithoutAKeyOnly(t *testing.T) {
	d := open(t, twoTenants("anonymous: {class: 9}\n"))
	if _, err := d.Find(http.Header{"Authorization": {acmeKey}}); !errors.Is(err, ErrUnclearKey) {
		t.Errorf("a key without its scheme: got %v, and it must not be anonymous", err)
	}
	if found, err := d.Find(http.Header{}); err != nil || found.Name != "anonymous" {
		t.Errorf("got %v, %v", found, err)
	}
	for _, key := range []string{"wrong", oldKey} {
		if _, err := d.Find(http.Header{"X-Api-Key": {key}}); !errors.Is(err, ErrUnknownKey) {
			t.Errorf("%s: got %v", key, err)
		}
	}
}

func TestTwoKeysOfOneTenantInARequestIdentifyIt(t *testing.T) {
	d := open(t, "tenants:\n- name: acme\n  keys: ["+Hash(acmeKey)+", "+Hash(otherKey)+"]\n")
	if found, err := d.Find(http.Header{"X-Api-Key": {acmeKey}, "Api-Key": {otherKey}}); err != nil || found.Name != "acme" {
		t.Errorf("got %v, %v", found, err)
	}
}

func TestRefusalOfAPlaceholderSaysHowAnonymousClientsGetIn(t *testing.T) {
	for extra, wantHint := range map[string]bool{"": false, "anonymous: {}\n": true} {
		_, err := open(t, twoTenants(extra)).Find(http.Header{"Authorization": {"Bearer EMPTY"}})
		if !errors.Is(err, ErrUnknownKey) || strings.Contains(err.Error(), "anonymous, send no key") != wantHint {
			t.Errorf("with %q: got %v", extra, err)
		}
	}
}

func TestKeyIsValidUntilItExpires(t *testing.T) {
	d := open(t, "tenants:\n- name: acme\n  keys: [{hash: "+Hash(acmeKey)+", expires: 2027-01-31}]\n")
	h := http.Header{"X-Api-Key": {acmeKey}}
	end := time.Date(2027, 2, 1, 0, 0, 0, 0, time.UTC)
	d.now = func() time.Time { return end.Add(-1) }
	if _, err := d.Find(h); err != nil {
		t.Errorf("in time: %v", err)
	}
	d.now = func() time.Time { return end }
	if _, err := d.Find(h); !errors.Is(err, ErrExpiredKey) || !errors.Is(err, ErrUnknownKey) {
		t.Errorf("too late: %v", err)
	}
}

func TestEachResultIsCounted(t *testing.T) {
	d := open(t, twoTenants(""))
	reg := prometheus.NewPedanticRegistry()
	d.Register(reg)
	for _, h := range []http.Header{
		{"X-Api-Key": {acmeKey}}, {"X-Api-Key": {otherKey}}, {}, {"X-Api-Key": {"wrong"}}, {"X-Api-Key": {oldKey}}, {"X-Api-Key": {acmeKey, otherKey}},
	} {
		d.Find(h)
	}
	want := `
		# HELP kvca_auth_total Requests by result of authentication: ok, anonymous for none where that is allowed, else missing, unknown, expired, or ambiguous for keys of two tenants.
		# TYPE kvca_auth_total counter
		kvca_auth_total{result="ambiguous"} 1
		kvca_auth_total{result="anonymous"} 0
		kvca_auth_total{result="expired"} 1
		kvca_auth_total{result="missing"} 1
		kvca_auth_total{result="ok"} 2
		kvca_auth_total{result="unknown"} 1
	`
	if err := testutil.GatherAndCompare(reg, strings.NewReader(want), "kvca_auth_total"); err != nil {
		t.Error(err)
	}
}

func TestKeyHashesMatchSha256sum(t *testing.T) {
	// printf abc | sha256sum
	if got := Hash("abc"); got != "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad" {
		t.Errorf("got %s", got)
	}
	plain, hash := NewKey()
	if len(plain) != 48 || !strings.HasPrefix(plain, "kvca-") || Hash(plain) != hash || ValidateKeyFormat(plain) != nil {
		t.Errorf("got %s, %s", plain, hash)
	}
}

func FuzzFind(f *testing.F) {
	d := open(f, twoTenants(""))
	f.Add("Bearer "+acmeKey, "", otherKey)
	f.Add("bearer\t"+acmeKey, acmeKey, "")
	f.Fuzz(func(t *testing.T, a, b, c string) {
		found, err := d.Find(http.Header{"Authorization": {a}, "X-Api-Key": {b}, "Api-Key": {c}})
		if (found.Tenant == nil) == (err == nil) {
			t.Fatalf("got %v, %v", found, err)
		}
		for _, k := range []string{acmeKey, otherKey} {
			if found.Tenant != nil && (found.Name == "acme") == (k == acmeKey) && !strings.Contains(a+" "+b+" "+c, k) {
				t.Fatalf("%s without its key", found.Name)
			}
		}
	})
}

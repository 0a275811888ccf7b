package node

import (
	"bytes"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/tenant"
)

// configured is a node that was started from a configuration file, with its log.
type configured struct {
	*running
	file string
	log  *lockedBuffer
}

const twoBackends = `
listen: 127.0.0.1:0
admin: 127.0.0.1:0
gossip: "off"
simulate: 1
backend:
  - a=http://127.0.0.1:1
  - {id: b, url: "http://127.0.0.1:2", weight: 2}
`

// runFile starts a node from a configuration file with the given text.
func runFile(t *testing.T, text string) *configured {
	t.Helper()
	return runFileWith(t, text, New, &http.Transport{})
}

func runFileWith(t *testing.T, text string, newNode func(*config.Settings, *slog.Logger) (*Node, error), transport *http.Transport) *configured {
	t.Helper()
	c := &configured{file: filepath.Join(t.TempDir(), "kvca.yaml"), log: new(lockedBuffer)}
	c.write(t, text)
	src := config.Sources{File: c.file}
	s, err := config.Load(src)
	if err != nil {
		t.Fatal(err)
	}
	level := new(slog.LevelVar)
	n, err := newNode(s, config.NewLogger(c.log, "text", level))
	if err != nil {
		t.Fatal(err)
	}
	n.EnableReload(src, level)
	c.running = startUntilReady(t, n, &http.Client{Transport: transport, Timeout: waitLimit})
	return c
}

func (c *configured) write(t *testing.T, text string) { overwrite(t, c.file, text) }

func (c *configured) backendIDs() []string {
	var ids []string
	for _, b := range c.pool.All() {
		if !strings.HasPrefix(b.ID, "sim") {
			ids = append(ids, b.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

func TestReloadAppliesAllChanges(t *testing.T) {
	longtest.SkipIfShort(t)
	c := runFile(t, twoBackends)
	changed := strings.Replace(twoBackends, "a=http://127.0.0.1:1", "c=http://127.0.0.1:3", 1)
	changed = strings.Replace(changed, "weight: 2", "weight: 5", 1)
	c.write(t, changed+"alias: [other=sim]\npolicy: p2c\nlog_level: warn\n")
	list, err := c.reloader.reload()
	if err != nil {
		t.Fatal(err)
	}
	var texts []string
	for _, d := range list {
		texts = append(texts, d.String())
	}
	want := []string{
		"backend: a=http://127.0.0.1:1 {id: b, url: http://127.0.0.1:2, weight: 2} -> c=http://127.0.0.1:3 {id: b, url: http://127.0.0.1:2, weight: 5}",
		"policy: cost -> p2c", "alias: none -> other=sim", "log_level: info -> warn",
	}
	if !slices.Equal(texts, want) {
		t.Errorf("differences: %q", texts)
	}
	if got := c.backendIDs(); !slices.Equal(got, []string{"b", "c"}) {
		t.Errorf("backends %v", got)
	}
	for _, b := range c.pool.All() {
		if b.ID == "b" && c.pool.Of(b).Config().Weight != 5 {
			t.Errorf("b weighs %v", c.pool.Of(b).Config().Weight)
		}
	}
	if c.router.PolicyOf("sim") != "p2c" || c.reloader.level.Level() != slog.LevelWarn {
		t.Errorf("policy %s, level %s", c.router.PolicyOf("sim"), c.reloader.level.Level())
	}
	if answer, text := c.Chat(t, `{"model":"other","messages":[{"role":"user","content":"hi"}]}`); answer.StatusCode != http.StatusOK {
		t.Errorf("the new alias: %s %s", answer.Status, text)
	}
	if changes, err := c.reloader.reload(); err != nil || len(changes) > 0 {
		t.Errorf("a second reload: %v", err)
	}
}

func TestReloadIsAllOrNothing(t *testing.T) {
	c := runFile(t, twoBackends)
	if err := c.pool.Add(backend.Config{ID: "mine", URL: "http://127.0.0.1:9"}); err != nil {
		t.Fatal(err)
	}
	for _, bad := range []struct{ name, text, want string }{
		{"a fault", twoBackends + "policy: p2c\nalias: [x]\n", "alias"},
		{"a change that needs a restart", strings.Replace(twoBackends, "simulate: 1", "simulate: 2", 1) + "policy: p2c\n", "simulate: 1 -> 2"},
		{"a backend that is there already", twoBackends + "  - mine=http://127.0.0.1:8\npolicy: p2c\n", "mine"},
		{"an alias of an alias", twoBackends + "alias: [x=y, y=z]\npolicy: p2c\n", "alias"},
		{"no YAML", "listen: [", "YAML"},
	} {
		c.write(t, bad.text)
		if _, err := c.reloader.reload(); err == nil || !strings.Contains(err.Error(), bad.want) {
			t.Errorf("%s: %v", bad.name, err)
		}
		if c.router.PolicyOf("sim") != "cost" || !slices.Equal(c.backendIDs(), []string{"a", "b", "mine"}) {
			t.Errorf("%s: policy %s, backends %v", bad.name, c.router.PolicyOf("sim"), c.backendIDs())
		}
	}
}

func TestEmptiedConfigurationChangesNothing(t *testing.T) {
	// All settings that can't be reloaded come from flags, so that the file has little more than
	// the backends.
	file := simtest.WriteFile(t, "kvca.yaml", "backend: [a=http://127.0.0.1:1]\nsteering_field: [seed]\n")
	flags := map[string][]string{"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"off"}}
	src := config.Sources{File: file, Flags: flags}
	s, err := config.Load(src)
	if err != nil {
		t.Fatal(err)
	}
	n, err := New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	n.EnableReload(src, new(slog.LevelVar))
	c := &configured{running: startUntilReady(t, n, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit}), file: file}
	for _, bad := range []struct{ text, want string }{
		{"", "has become empty"},
		{"\xef\xbb\xbf\r\n", "has become empty"},
		{"# backend: [a=http://127.0.0.1:1]\n\n", "or write {} for the defaults"},
		{"---\nnull\n", "has become empty"},
		{"backend:\n# - a=http://127.0.0.1:1\nsteering_field: [seed]\n", "backend has become empty"},
		{"backend: [a=http://127.0.0.1:1]\nsteering_field:\n", "steering_field has become empty"},
	} {
		c.write(t, bad.text)
		if _, err := c.reloader.reload(); err == nil || !strings.Contains(err.Error(), bad.want) || !strings.Contains(err.Error(), file) {
			t.Errorf("%q: %v", bad.text, err)
		}
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if _, err := c.reloader.reload(); err == nil || !strings.Contains(err.Error(), "no such file") {
		t.Errorf("deleted: %v", err)
	}
	if got := c.backendIDs(); !slices.Equal(got, []string{"a"}) {
		t.Errorf("backends %v", got)
	}
	c.write(t, "backend: []\n")
	if _, err := c.reloader.reload(); err != nil || len(c.backendIDs()) != 0 {
		t.Errorf("none on purpose: %v, backends %v", err, c.backendIDs())
	}
	c.write(t, "")
	if _, err := c.reloader.reload(); err == nil {
		t.Error("a file that named no backends was emptied without a word")
	}
}

func TestStatusNamesARefusedFileUntilItIsCorrected(t *testing.T) {
	_, hash := tenant.NewKey()
	goodKeys := "tenants:\n- name: acme\n  keys: [\"" + hash + "\"]\n"
	keys := simtest.WriteFile(t, "keys.yaml", goodKeys)
	goodSettings := "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nsimulate: 1\nkeys_file: " + keys + "\n"
	c := runFile(t, goodSettings)
	for _, f := range []struct{ name, flag, file, good, bad string }{
		{"no YAML", "--keys-file", keys, goodKeys, "tenants: ["},
		{"an invalid entry", "--keys-file", keys, goodKeys, goodKeys + "  weight: heavy\n"},
		{"an invalid setting", "--config", c.file, goodSettings, goodSettings + "policy: none\n"},
		{"a setting that needs a restart", "--config", c.file, goodSettings, goodSettings + "ttl: 1m\n"},
	} {
		for _, text := range []string{f.bad, f.good} {
			overwrite(t, f.file, text)
			_ = c.tenants().Reload() // the test reads the result from status
			c.reloader.reloadLogged("test")
			status := getAdmin(c.Node, "/cluster/status").Body.String()
			named := strings.Contains(status, `"refused_file"`) && strings.Contains(status, "from "+f.flag+",")
			if named != (text == f.bad) {
				t.Errorf("%s: status names %s: %t, with the file\n%s", f.name, f.flag, named, text)
			}
		}
	}
}

func TestSettingsThatArriveDuringShutdownCauseNoError(t *testing.T) {
	c := runFile(t, twoBackends)
	c.applying.Lock()
	c.isClosed = true
	c.applying.Unlock()
	c.reloader.reloadLogged("test")
	if err := (&learner{node: c.Node}).apply("peer", []byte("{}")); err == nil {
		t.Error("a stopped node has put settings in force")
	}
	if log := c.log.String(); strings.Contains(log, "settings are unchanged") {
		t.Errorf("the log has a refusal:\n%s", log)
	}
}

func TestASignalReloads(t *testing.T) {
	longtest.SkipIfShort(t)
	c := runFile(t, twoBackends)
	c.write(t, twoBackends+"policy: p2c\nalias: [other=sim]\n")
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	c.logs(t, "reload: in force", "policy: cost -> p2c; alias: none -> other=sim")
	// A changed file is noticed without a signal, and an invalid one is rejected.
	c.write(t, twoBackends+"policy: none\n")
	c.logs(t, "reload: refused", "policy")
}

// An invalid file must not lock clients out. The previous content stays active, and one log line
// says which file is invalid and why.
func TestSIGHUPKeepsTheLastValidContentOfInvalidFiles(t *testing.T) {
	longtest.SkipIfShort(t)
	one, other := newSecured(t), newSecured(t)
	tenants := func(key string) string {
		return "tenants:\n- name: acme\n  keys: [\"" + key + "\"]\n"
	}
	newKey, newHash := tenant.NewKey()
	oldKey, oldHash := tenant.NewKey()
	keys := simtest.WriteFile(t, "keys.yaml", tenants(oldHash))
	flags := map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"off"},
		"simulate": {"1"}, "simulate-speed": {"100"}, "tls-cert": {one.cert}, "tls-key": {one.key}, "keys-file": {keys},
	}
	s := standaloneSettings(t, flags)
	log := new(lockedBuffer)
	n, err := New(s, config.NewLogger(log, "text", slog.LevelInfo))
	if err != nil {
		t.Fatal(err)
	}
	n.EnableReload(config.Sources{Flags: flags}, new(slog.LevelVar))
	c := &configured{running: startUntilReady(t, n, one.http), log: log}
	goodCert, otherCert := contentOf(t, one.cert), contentOf(t, other.cert)

	const entryStays, fileStays = "each keeps the version that this process had", "stays active"
	for _, f := range []struct{ name, file, good, bad, fault, outcome string }{
		{"a key in place of its hash", keys, tenants(oldHash), tenants(oldHash + `", "` + newKey), "keys.yaml:3: keys: is not a hash", entryStays},
		{"a limit that can't be", keys, tenants(oldHash), tenants(oldHash) + "  limits: {concurrent: -1}\n", "keys.yaml:4: limits", entryStays},
		{"no certificate", one.cert, goodCert, "what is no certificate", "contains no certificate", fileStays},
		{"another key's certificate", one.cert, goodCert, otherCert, "private key does not match public key", fileStays},
	} {
		overwrite(t, f.file, f.bad)
		var said []string
		for line := range strings.Lines(c.hangUp(t)) {
			if strings.Contains(line, "level=ERROR") {
				said = append(said, line)
			}
		}
		if len(said) != 1 || !strings.Contains(said[0], f.outcome) || !strings.Contains(said[0], f.file) || !strings.Contains(said[0], f.fault) {
			t.Errorf("%s: want one line that names the file and has %q:\n%s", f.name, f.fault, strings.Join(said, ""))
		}
		one.http.CloseIdleConnections() // so that the next connection sees the active certificate
		if status, text := one.ask(t, http.MethodPost, c.ClientURL()+"/v1/chat/completions", oldKey, aChat); status != http.StatusOK {
			t.Errorf("%s: the old key has %d %s", f.name, status, text)
		}
		overwrite(t, f.file, f.good)
	}

	// A repaired file takes effect.
	overwrite(t, keys, tenants(newHash))
	c.hangUp(t)
	for key, want := range map[string]int{oldKey: http.StatusUnauthorized, newKey: http.StatusOK} {
		if status, text := one.ask(t, http.MethodPost, c.ClientURL()+"/v1/chat/completions", key, aChat); status != want {
			t.Errorf("after the keys were changed: %d %s, want %d", status, text, want)
		}
	}
}

// hangUp sends the process a SIGHUP, and returns what the node logs while it handles the signal.
func (c *configured) hangUp(t *testing.T) (said string) {
	t.Helper()
	before := len(c.log.String())
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(waitLimit); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if said = c.log.String()[before:]; strings.Contains(said, "reload: nothing has changed") {
			return said
		}
	}
	t.Fatalf("the signal was not followed:\n%s", c.log)
	return ""
}

func contentOf(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func overwrite(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// logs waits for a line of the log that holds all of the texts.
func (c *configured) logs(t *testing.T, texts ...string) {
	t.Helper()
	for end := time.Now().Add(waitLimit); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		for line := range strings.Lines(c.log.String()) {
			if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }) {
				return
			}
		}
	}
	t.Fatalf("no line has %q:\n%s", texts, c.log)
}

// lockedBuffer is a log that is read while it is written.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestReloadTakesOverABackendThatWasLearned(t *testing.T) {
	c := runFile(t, strings.Replace(twoBackends, `gossip: "off"`, "gossip: 127.0.0.1:0\nlink: 127.0.0.1:0", 1))
	if err := c.pool.Add(backend.Config{ID: "c", URL: "http://127.0.0.1:3", Learned: true}); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(c.file)
	c.write(t, string(text)+"  - c=http://127.0.0.1:3\n")
	if _, err := c.reloader.reload(); err != nil || c.pool.Get("c").Config().Learned {
		t.Errorf("error %v; the backend is %+v, want the file's", err, c.pool.Get("c").Config())
	}
}

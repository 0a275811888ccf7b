package tenant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/state"
	"kvca/state/quota"
)

// Directory maps API keys to tenants, and follows the node's keys file. By itself it uses that
// file's tenants. After Share it passes each version of the file to the keyring, and uses what the
// keyring has. It is safe for concurrent use.
type Directory struct {
	log      *slog.Logger
	now      func() time.Time
	metrics  *authMetrics
	snapshot atomic.Pointer[snapshot] // what requests are checked against
	file     atomic.Pointer[snapshot] // what the keys file has; nil without one
	faulty   atomic.Bool              // the last read rejected the file or an entry
	replaced chan struct{}            // wakes WatchKeys
	shared   *sharing                 // nil until Share

	mu         sync.Mutex      // guards reloading, not requests
	path       string          // "" without a keys file
	faultLines []int           // of the last read
	files      []string        // the files of the last read, successful or not
	used       filewatch.Stamp // at the last read
}

// NewDirectory returns a directory without a keys file and without tenants. log may be nil.
func NewDirectory(log *slog.Logger) *Directory {
	d := &Directory{log: cmp.Or(log, slog.New(slog.DiscardHandler)), now: time.Now, metrics: newAuthMetrics(), replaced: make(chan struct{}, 1)}
	d.snapshot.Store(&snapshot{roster: NewRoster(nil)})
	return d
}

// Open reads the keys file. Single entries with errors are logged and not served. A file that can't
// be used at all, or that has no good entry, is an error. That error joins all errors in the file,
// each with its line if it has one.
func Open(path string, log *slog.Logger) (*Directory, error) {
	d := NewDirectory(log)
	d.path, d.files = path, []string{path}
	s, err := d.read(nil, filewatch.Version{})
	if s == nil {
		return nil, err
	}
	d.file.Store(s)
	d.snapshot.Store(s)
	d.faulty.Store(err != nil)
	d.logFaults(err)
	d.warn(&snapshot{}, s)
	return d, nil
}

// Register registers the directory's metrics.
func (d *Directory) Register(reg prometheus.Registerer) {
	reg.MustRegister(d.metrics.results, d.metrics.reloads)
}

// Tenants are all tenants, in the order of the file and the anonymous one last.
func (d *Directory) Tenants() []*Tenant { return slices.Clone(d.snapshot.Load().tenants) }

// Roster returns the tenants of the version that is in effect.
func (d *Directory) Roster() *Roster { return d.snapshot.Load().roster }

// NamesWithKeys returns the names of all tenants except the anonymous one.
func (d *Directory) NamesWithKeys() (names []string) {
	s := d.snapshot.Load()
	for _, t := range s.tenants {
		if t != s.anonymous {
			names = append(names, t.Name)
		}
	}
	return names
}

// CountKeys returns the number of keys that work, and the hashes of those that have expired.
func (d *Directory) CountKeys() (working int, expired []string) {
	s, now := d.snapshot.Load(), d.now()
	for sum, k := range s.keys {
		if k.expired(now) {
			expired = append(expired, sum.String())
		}
	}
	return len(s.keys) - len(expired), expired
}

// HasFaults reports whether the latest version of the file was rejected, wholly or in part.
func (d *Directory) HasFaults() bool { return d.faulty.Load() }

// FaultLines returns the lines that were rejected in the latest version of the file. Some errors
// have no line.
func (d *Directory) FaultLines() []int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Compact(slices.Sorted(slices.Values(d.faultLines)))
}

// Run reloads the file when it changes, until ctx ends. It logs the errors of each version once.
func (d *Directory) Run(ctx context.Context) {
	filewatch.Poll(ctx, func() {
		files, hasChanged := d.changedFiles()
		if !hasChanged {
			return
		}
		// A half-written keys file can look like a valid one, so it must stay unchanged for longer
		// than other files.
		whole, ok := filewatch.ReadWhole(ctx, filewatch.Interval, maxFileBytes, files...)
		if !ok {
			return
		}
		if err := d.reloadVersion(files, whole); err != nil {
			d.log.Error("changed keys file is invalid; the previous version stays active, without the keys that were removed from the file", slog.String("error", err.Error()))
		}
	})
}

// changedFiles returns the keys file and its salts' files, and whether any has changed since the
// last read.
func (d *Directory) changedFiles() (files []string, hasChanged bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.files, !filewatch.StampOf(d.files...).Equal(d.used)
}

// reloadVersion is Reload for what some files have held. It does nothing if the directory has
// switched to other files meanwhile.
func (d *Directory) reloadVersion(files []string, v filewatch.Version) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.Equal(files, d.files) {
		return nil
	}
	return d.reload(v)
}

// Reload reads the file now, and logs what changed and which entries it rejected. An error means
// that the whole file was rejected, and has granted nothing. The caller logs it.
func (d *Directory) Reload() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reload(filewatch.Version{})
}

// reload uses v as read does. d.mu is held.
func (d *Directory) reload(v filewatch.Version) error {
	if d.path == "" {
		return nil
	}
	before := d.file.Load()
	s, err := d.read(before, v)
	d.metrics.reloaded(err)
	d.faulty.Store(err != nil)
	if s == nil {
		d.revokeByRefused(before, v)
		return err
	}
	d.useFile(s)
	d.logFaults(err)
	d.warn(before, s)
	return nil
}

// revokeByRefused ends the access that a rejected version of the file no longer has. d.mu is held.
func (d *Directory) revokeByRefused(before *snapshot, v filewatch.Version) {
	var text []byte
	if v.Contents != nil {
		text = v.Contents[0]
	}
	if text == nil {
		text, _ = filewatch.Read(d.path, maxRefusedBytes) // a missing file changes nothing
	}
	if s := before.afterRefused(text); s != nil {
		d.useFile(s)
	}
}

// SwitchTo uses another directory's file as the next version of the keys file, and follows it from
// here on. other must come straight from Open, and is not to be used afterwards.
func (d *Directory) SwitchTo(other *Directory) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.path = other.path
	d.files = other.files
	d.used = other.used
	d.faulty.Store(other.HasFaults())
	d.faultLines = other.faultLines
	d.useFile(other.file.Load())
}

// useFile applies a new version of the keys file. d.mu is held.
func (d *Directory) useFile(s *snapshot) {
	before := d.file.Swap(s)
	if d.shared == nil {
		d.use(s)
	} else {
		d.shared.passFile(s, d.used.Modified())
	}
	if before != nil && !d.logDifference("keys file changed", before, s, slog.String("file", d.path)) {
		d.log.Info("keys file read again, the active tenants and keys stay the same", slog.String("file", d.path))
	}
}

// use activates a snapshot, and returns the previous one.
func (d *Directory) use(s *snapshot) *snapshot {
	defer state.Wake(d.replaced)
	return d.snapshot.Swap(s)
}

// WatchKeys calls mayHaveEnded after each change of the tenants, and whenever a key expires, until
// ctx ends. A directory has one watcher.
func (d *Directory) WatchKeys(ctx context.Context, mayHaveEnded func()) {
	for since := d.now(); ; {
		var expiry <-chan time.Time
		if next := d.snapshot.Load().nextExpiry(since); !next.IsZero() {
			expiry = time.After(next.Sub(d.now()))
		}
		select {
		case <-ctx.Done():
			return
		case <-d.replaced:
		case <-expiry:
		}
		since = d.now()
		mayHaveEnded()
	}
}

// nextExpiry returns when the first key expires that was valid at since, or the zero time.
func (s *snapshot) nextExpiry(since time.Time) (next time.Time) {
	for _, k := range s.keys {
		if k.expires.After(since) && (next.IsZero() || k.expires.Before(next)) {
			next = k.expires
		}
	}
	return next
}

// logFaults logs what was rejected of a file that is in effect.
func (d *Directory) logFaults(err error) {
	if err != nil {
		d.log.Error("keys file has invalid entries: each keeps the version that this process had, or else is not served; the rest of the file is applied", slog.String("error", err.Error()))
	}
}

// read reads the files and merges them with the previous snapshot (nil at the start). It returns
// nil if the whole file is rejected. The error joins all errors in the file. It stamps the files
// before reading, so a concurrent change causes another read. If v has the keys file, read takes it
// from there.
func (d *Directory) read(before *snapshot, v filewatch.Version) (*snapshot, error) {
	d.faultLines = nil
	if v.Contents == nil || v.Contents[0] == nil {
		d.used = filewatch.StampOf(d.files...)
		text, err := filewatch.ReadSetting(d.path, maxFileBytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", d.path, err)
		}
		v = filewatch.Version{Stamp: d.used, Contents: [][]byte{text}}
	}
	d.used = v.Stamp
	for _, warning := range document.FileVariableWarnings(d.path, v.Contents[0]) {
		d.log.Warn("keys file refers to a variable", slog.String("warning", warning))
	}
	r := readText(d.path, v.Contents[0])
	if !slices.Equal(r.files, d.files) {
		d.files = r.files
		d.used = filewatch.StampOf(d.files...)
	}
	s := r.merge(before)
	d.faultLines = r.faultLines
	return s, r.err()
}

// warn logs settings that are valid but probably unintended, and bounds that are nearly reached.
func (d *Directory) warn(before, s *snapshot) {
	for _, b := range []struct {
		what             string
		before, now, max int
	}{
		{"bytes", len(before.text), len(s.text), maxFileBytes},
		{"tenants", len(before.tenants), len(s.tenants), maxTenants},
		{"keys", len(before.keys), len(s.keys), maxKeys},
	} {
		if state.NearBound(b.before, b.now, b.max) {
			d.log.Warn("keys file is near its size limit", slog.String("file", d.path), slog.String("of", b.what), slog.Int("has", b.now), slog.Int("most", b.max))
		}
	}
	switch a := s.anonymous; {
	case len(s.tenants) == 0:
		d.log.Warn("keys file has no tenant: every request is rejected, and a node that starts with this file exits at once", slog.String("file", d.path))
	case a != nil && (len(a.Models) == 0 || slices.Contains(a.Models, "*")) && a.Limits == (quota.Limit{}) && len(a.PerModel) == 0 && a.PerUser.None():
		d.log.Warn("anyone may use every model without a key or a limit: if that is not intended, set models or limits under anonymous in the keys file", slog.String("file", d.path))
	}
	if why := permissionProblem(d.path, s.salted); why != "" {
		d.log.Warn("keys file permissions are too open", slog.String("file", d.path), slog.String("reason", why))
	}
	for _, file := range d.files[1:] { // the salt files
		if state.OpenTo(os.Stat, file, 0o004) {
			d.log.Warn("cache salt can be read by everyone on this host: chmod o-r", slog.String("file", file))
		}
	}
	var idle []string
	valid := make(map[*Tenant]bool, len(s.tenants))
	for _, k := range s.keys {
		valid[k.tenant] = valid[k.tenant] || !k.expired(d.now())
	}
	for _, t := range s.tenants {
		// A proxy may specify a tenant that has no keys.
		if isValid, hasKeys := valid[t]; hasKeys && !isValid {
			idle = append(idle, t.Name)
		}
	}
	if len(idle) > 0 {
		d.log.Warn("tenants have no valid key", slog.String("tenants", document.JoinNames(idle)))
	}
}

// Check validates the keys file at path without using it. refused joins the errors of single
// entries, which Open would skip. err joins the errors of a file that Open would reject.
func Check(path string) (refused, err error) {
	d := &Directory{path: path, log: slog.New(slog.DiscardHandler), now: time.Now, files: []string{path}}
	s, faults := d.read(nil, filewatch.Version{})
	if s == nil {
		return nil, faults
	}
	return faults, nil
}

// Why a request has no tenant. All of them result in 401.
var (
	// ErrNoKey is for a request without a key, if the file has no anonymous tenant.
	ErrNoKey = errors.New("no key: want Authorization: Bearer KEY, x-api-key: KEY, or api-key: KEY")
	// ErrUnknownKey is for a key that belongs to no tenant.
	ErrUnknownKey = errors.New("the key is not known")
	// ErrExpiredKey is an ErrUnknownKey that once was known.
	ErrExpiredKey = fmt.Errorf("%w any more: it has expired", ErrUnknownKey)
	// ErrUnclearKey is an ErrUnknownKey for an unsupported Authorization scheme. Ignoring the
	// header would serve an authenticated client as anonymous.
	ErrUnclearKey = fmt.Errorf("%w: want Authorization: Bearer KEY, not another scheme", ErrUnknownKey)
	// ErrTwoKeys is for a request with valid keys of two tenants, since either choice could be
	// wrong.
	ErrTwoKeys = errors.New("the request has keys of two tenants: want one of Authorization, x-api-key and api-key")
	// errNotAnonymous is ErrUnknownKey where clients without a key are served.
	errNotAnonymous = fmt.Errorf("%w. To be served as anonymous, send no key. "+
		"If your client insists on a key, ask the operator to list its placeholder in the keys file", ErrUnknownKey)
)

// KeyHeaders are the headers that can carry a key (OpenAI's, Anthropic's, Azure's), in canonical
// form. They must not be forwarded to backends.
var KeyHeaders = [...]string{"Authorization", "X-Api-Key", "Api-Key"}

// Match is a request's tenant, with the key that has identified it.
type Match struct {
	*Tenant
	key *key // nil for the anonymous tenant
}

// Fingerprint returns the fingerprint of the key, or "" without one. secret is as for Digests, and
// must be the same in each call.
func (m Match) Fingerprint(secret []byte) string {
	if m.key == nil {
		return ""
	}
	return m.key.fingerprint(secret)
}

// Find returns the request's tenant and counts the result. A request without a key belongs to the
// anonymous tenant, if there is one. A wrong key is an error, unless the request has a valid one
// too: Claude Code sends ANTHROPIC_API_KEY from its user's shell along with the gateway's key.
func (d *Directory) Find(h http.Header) (Match, error) {
	m, result, err := d.find(h)
	d.metrics.auth[result].Inc()
	return m, err
}

// FindAgain repeats Find without counting, to notice a key that was removed or expired since.
func (d *Directory) FindAgain(h http.Header) (*Tenant, error) {
	m, _, err := d.find(h)
	return m.Tenant, err
}

func (d *Directory) find(h http.Header) (Match, authResult, error) {
	var room [maxSentKeys]string
	sent, err := appendKeys(room[:0], h)
	s := d.snapshot.Load()
	switch {
	case errors.Is(err, ErrTwoKeys):
		return Match{}, authAmbiguous, err
	case err != nil:
		return Match{}, authUnknown, err
	case len(sent) > 0:
		return s.findByKeys(sent, d.now())
	case s.anonymous == nil:
		return Match{}, authMissing, ErrNoKey
	}
	return Match{Tenant: s.anonymous}, authAnonymous, nil
}

// findByKeys returns the one tenant that the valid keys among the sent ones belong to, and the
// first of those keys.
func (s *snapshot) findByKeys(sent []string, now time.Time) (Match, authResult, error) {
	var found *key
	hasExpired := false
	for _, plain := range sent {
		switch k := s.key(plain); {
		case k == nil:
		case k.expired(now):
			hasExpired = true
		case found == nil:
			found = k
		case found.tenant != k.tenant:
			return Match{}, authAmbiguous, ErrTwoKeys
		}
	}
	switch {
	case found != nil:
		return Match{found.tenant, found}, authOK, nil
	case hasExpired:
		return Match{}, authExpired, ErrExpiredKey
	case s.anonymous != nil:
		return Match{}, authUnknown, errNotAnonymous
	}
	return Match{}, authUnknown, ErrUnknownKey
}

// key looks a client's key up.
func (s *snapshot) key(plain string) *key {
	if len(plain) > MaxKeyBytes {
		return nil
	}
	sum := digestOf(plain)
	if k := s.keys[sum]; k != nil && k.matches(&sum) {
		return k
	}
	return nil
}

// maxSentKeys is how many different keys a request may have, so that one request can't try
// thousands.
const maxSentKeys = len(KeyHeaders)

// appendKeys appends the request's different keys to an empty list. More than maxSentKeys are
// ErrTwoKeys. An empty header does not count as a key, because clients send it either way. An
// Authorization header with another scheme may be meant for a proxy, so it is an error only if no
// other header has a key.
func appendKeys(keys []string, h http.Header) ([]string, error) {
	foreign := false
	for _, name := range KeyHeaders {
		for _, value := range h[name] {
			value = strings.Trim(value, " \t")
			if name == "Authorization" {
				scheme, token, _ := strings.Cut(value, " ")
				if !strings.EqualFold(scheme, "bearer") {
					foreign = foreign || value != ""
					continue
				}
				value = strings.TrimLeft(token, " \t")
			}
			switch {
			case value == "" || slices.Contains(keys, value):
			case len(keys) == maxSentKeys:
				return nil, ErrTwoKeys
			default:
				keys = append(keys, value)
			}
		}
	}
	if len(keys) == 0 && foreign {
		return nil, ErrUnclearKey
	}
	return keys, nil
}

// authResult is the outcome of authenticating a request.
type authResult uint8

const (
	authOK authResult = iota
	authAnonymous
	authMissing
	authUnknown
	authExpired
	authAmbiguous
	authResults
)

var authNames = [authResults]string{"ok", "anonymous", "missing", "unknown", "expired", "ambiguous"}

// authMetrics count keys. Each series exists before its first event.
type authMetrics struct {
	results, reloads *prometheus.CounterVec
	auth             [authResults]prometheus.Counter
}

func newAuthMetrics() *authMetrics {
	f := collect.With(nil) // see Directory.Register
	m := &authMetrics{
		results: f.CounterVec("kvca_auth_total",
			"Requests by result of authentication: ok, anonymous for none where that is allowed, else missing, unknown, expired, or ambiguous for keys of two tenants.", "result"),
		reloads: f.CounterBy("kvca_keys_reload_total",
			"Reloads of a changed keys file by result: ok, or error if the file or one of its entries was rejected; failed is an older name for error and counts the same.", "result", "ok", "error", "failed"),
	}
	for i, name := range authNames {
		m.auth[i] = m.results.WithLabelValues(name)
	}
	return m
}

// reloaded counts a reading of the keys file.
func (m *authMetrics) reloaded(err error) {
	if err == nil {
		m.reloads.WithLabelValues("ok").Inc()
		return
	}
	m.reloads.WithLabelValues("error").Inc()
	m.reloads.WithLabelValues("failed").Inc()
}

package listen

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/filewatch"
	"kvca/internal/pemtext"
	"kvca/state"
)

const (
	maxFile = 1 << 20 // bytes; a CA bundle may be long
	// Expiry warnings begin warnBefore ahead and repeat daily.
	warnBefore = 14 * 24 * time.Hour
	warnEvery  = 24 * time.Hour
)

// TLSConfig configures the TLS of one listener.
type TLSConfig struct {
	// Listener identifies the listener in logs and metrics, such as "listen" or "admin".
	Listener string
	// CertFile holds the certificate chain and KeyFile its key, in PEM. They may be replaced in any
	// order, and take effect once they match.
	CertFile, KeyFile string
	// ClientCAFile, if set, requires client certificates signed by one of its CAs.
	ClientCAFile string
	// Metrics may be nil.
	Metrics *Metrics
}

// TLS holds a listener's certificates and reloads them when their files change.
type TLS struct {
	cfg     TLSConfig
	log     *slog.Logger
	current atomic.Pointer[snapshot]

	mu        sync.Mutex // guards the remaining fields against concurrent Run and Reload
	files     *filewatch.Watcher
	lastError string // the last error reported
	warned    time.Time
	invalid   bool // the latest contents were rejected
}

// NewTLS reads the files. It only logs an expired certificate, so that a restart does not turn
// client warnings into an outage.
func NewTLS(cfg TLSConfig, log *slog.Logger) (*TLS, error) {
	cfg.Metrics = cmp.Or(cfg.Metrics, NewMetrics(nil))
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	t := &TLS{cfg: cfg, log: log.With(slog.String("listener", cfg.Listener))}
	paths := []string{cfg.CertFile, cfg.KeyFile}
	if cfg.ClientCAFile != "" {
		paths = append(paths, cfg.ClientCAFile)
	}
	t.files = filewatch.New(maxFile, paths...)
	contents, err := t.files.Read()
	if err != nil {
		return nil, openFault(err)
	}
	s, err := newSnapshot(contents)
	if err != nil {
		return nil, t.wrapError(err)
	}
	t.warnIfWorldReadable()
	t.use(s)
	t.warnIfExpiring(time.Now())
	return t, nil
}

// Config returns a configuration that uses the current certificates for each new connection.
func (t *TLS) Config() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		NextProtos: []string{"h2", "http/1.1"},
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return t.current.Load().config, nil
		},
	}
}

// Reload reads the files now. On error the previous certificates stay in use, and the caller logs
// it.
func (t *TLS) Reload() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	contents, err := t.files.Read()
	if err != nil {
		err = openFault(err)
	} else {
		err = t.apply(contents)
	}
	t.cfg.Metrics.reloaded(err)
	if t.lastError = ""; err != nil {
		t.lastError = err.Error()
	}
	return err
}

// Refused reports whether the files can't be read, or their latest contents are not in use.
func (t *TLS) Refused() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.invalid || t.lastError != ""
}

// Chain returns the certificate in use and its chain. The caller must not change them.
func (t *TLS) Chain() []*x509.Certificate { return t.current.Load().chain }

func openFault(err error) error { return fmt.Errorf("open certificate: %w", err) }

// Run polls the files and warns of expiry until ctx ends.
func (t *TLS) Run(ctx context.Context) {
	filewatch.Poll(ctx, t.poll)
}

func (t *TLS) poll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.warnIfExpiring(time.Now()) }()
	contents, err := t.files.Changed()
	changed := contents != nil
	switch {
	case err != nil:
		err = openFault(err)
	case changed:
		err = t.apply(contents)
	}
	switch {
	case err != nil && err.Error() != t.lastError:
		t.lastError = err.Error()
		t.cfg.Metrics.reloaded(err)
		t.log.Error("certificate files are invalid; the previous version stays active", slog.String("error", t.lastError))
	case err == nil:
		t.lastError = "" // the next one is logged, even if it is the same again
		if changed {
			t.cfg.Metrics.reloaded(nil)
		}
	}
}

// apply validates the contents and starts using them, all or none. The caller holds mu.
func (t *TLS) apply(contents [][]byte) error {
	t.invalid = true
	s, err := newSnapshot(contents)
	if err != nil {
		return t.wrapError(err)
	}
	if err := s.checkValidity(time.Now()); err != nil {
		t.files.Retry() // it may not be valid yet
		return t.wrapError(err)
	}
	t.invalid = false
	t.warned = time.Time{}
	t.use(s)
	return nil
}

func (t *TLS) use(s *snapshot) {
	t.current.Store(s)
	t.cfg.Metrics.expiry.WithLabelValues(t.cfg.Listener).Set(float64(s.expires.Unix()))
	t.log.Info("certificate loaded", slog.String("file", t.cfg.CertFile), slog.Any("names", s.names),
		slog.String("sha256", s.fingerprint), slog.Time("expires", s.expires))
}

func (t *TLS) wrapError(err error) error {
	return fmt.Errorf("read certificate %s and key %s of --%s: %w", t.cfg.CertFile, t.cfg.KeyFile, t.cfg.Listener, err)
}

// warnIfExpiring logs once a day if the current certificate must be replaced.
func (t *TLS) warnIfExpiring(now time.Time) {
	s := t.current.Load()
	if now.Before(s.expires.Add(-warnBefore)) && !now.Before(s.begins) || now.Sub(t.warned) < warnEvery {
		return
	}
	t.warned = now
	if err := s.checkValidity(now); err != nil {
		t.log.Error("clients will reject the certificate", slog.String("error", err.Error()), slog.String("sha256", s.fingerprint))
		return
	}
	t.log.Warn("certificate expires soon: replace its files; no restart is needed", slog.Time("expires", s.expires),
		slog.String("file", t.cfg.CertFile), slog.String("sha256", s.fingerprint))
}

func (t *TLS) warnIfWorldReadable() {
	if state.OpenTo(os.Stat, t.cfg.KeyFile, 0o007) {
		t.log.Warn("key can be read by anyone on this host: chmod o-rwx", slog.String("file", t.cfg.KeyFile))
	}
}

// snapshot is one immutable version of the parsed files.
type snapshot struct {
	config      *tls.Config
	fingerprint string    // SHA-256 of the certificate, in hex
	expires     time.Time // of the certificate or, if earlier, one of its chain
	begins      time.Time
	names       []string
	chain       []*x509.Certificate
}

// newSnapshot makes a configuration of the certificate with its chain, the key, and, if there are
// three contents, the CAs of clients.
func newSnapshot(contents [][]byte) (*snapshot, error) {
	pair, err := pemtext.KeyPair(contents[0], contents[1])
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{pair},
		MinVersion:   tls.VersionTLS12,
		NextProtos:   []string{"h2", "http/1.1"},
	}
	if len(contents) > 2 {
		if config.ClientCAs, err = pemtext.Authorities(contents[2]); err != nil {
			return nil, fmt.Errorf("the client CA file %w", err)
		}
		config.ClientAuth = tls.RequireAndVerifyClientCert
		// A resumed session would outlive a change of the CAs.
		config.SessionTicketsDisabled = true
	}
	s := &snapshot{config: config}
	return s, s.parseChain(pair.Certificate)
}

func (s *snapshot) parseChain(chain [][]byte) error {
	for i, der := range chain {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return fmt.Errorf("certificate %d of the chain: %w", i+1, err)
		}
		s.chain = append(s.chain, c)
		if i == 0 {
			sum := sha256.Sum256(der)
			s.fingerprint = hex.EncodeToString(sum[:])
			s.expires, s.begins, s.names = c.NotAfter, c.NotBefore, c.DNSNames
			for _, ip := range c.IPAddresses {
				s.names = append(s.names, ip.String())
			}
		} else if c.NotAfter.Before(s.expires) {
			s.expires = c.NotAfter
		}
	}
	return nil
}

// checkValidity returns an error if now is outside the certificate's validity.
func (s *snapshot) checkValidity(now time.Time) error {
	switch {
	case now.After(s.expires):
		return fmt.Errorf("the certificate or one of its chain expired at %s", s.expires.UTC().Format(time.RFC3339))
	case now.Before(s.begins):
		return fmt.Errorf("the certificate is valid from %s only", s.begins.UTC().Format(time.RFC3339))
	}
	return nil
}

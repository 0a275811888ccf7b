package trace

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"

	"kvca/internal/credentials"
	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// headersFlag names Config.HeadersFile in logs and in status.
const headersFlag = "--trace-headers-file"

// collectorFiles follows the files with the collector's headers and CAs and with this node's
// certificate. It has the transport that fits them. Each file may be nil.
type collectorFiles struct {
	headers     *credentials.File[http.Header]
	authorities *credentials.File[x509.CertPool]
	certificate *credentials.File[tls.Certificate]
	bySetting   map[string]credentials.Follower

	mu           sync.Mutex // guards what follows
	http         *http.Transport
	certificates credentials.Snapshot // that http was made with
}

// openFiles fails if the headers file can't be used. The files of variables only cause warnings,
// and count once they are valid.
func openFiles(cfg *Config) (*collectorFiles, error) {
	f := &collectorFiles{bySetting: make(map[string]credentials.Follower)}
	if ca, from := variable("CERTIFICATE"); ca != "" {
		f.authorities = credentials.NewFile(from, credentials.Authorities, cfg.Logger, ca)
		f.addVariable(from, f.authorities, cfg.Logger)
	}
	certificate, from := variable("CLIENT_CERTIFICATE")
	if key, ofKey := variable("CLIENT_KEY"); certificate != "" || key != "" {
		both := from + " and " + ofKey
		f.certificate = credentials.NewFile(both, credentials.Certificate, cfg.Logger, certificate, key)
		f.addVariable(both, f.certificate, cfg.Logger)
	}
	if cfg.HeadersFile == "" {
		return f, nil
	}
	format := credentials.Format[http.Header]{MaxBytes: maxHeaders, Parse: f.parseHeadersFile}
	f.headers = credentials.NewFile(headersFlag, format, cfg.Logger, cfg.HeadersFile)
	f.bySetting[headersFlag] = f.headers
	return f, f.headers.Reload()
}

func (f *collectorFiles) addVariable(name string, file credentials.Follower, log *slog.Logger) {
	f.bySetting[name] = file
	if err := file.Reload(); err != nil {
		log.Warn("traces: a variable is ignored", "error", err)
	}
}

// parseHeadersFile rejects a file that has become blank, as a full disk leaves it. Errors quote
// lines, never values.
func (f *collectorFiles) parseHeadersFile(paths []string, contents [][]byte) (*http.Header, error) {
	text, err := document.Plain(contents[0])
	if err != nil {
		return nil, fmt.Errorf("%s %w", paths[0], err)
	}
	if len(bytes.TrimSpace(text)) == 0 && f.headers.Load() != nil {
		return nil, fmt.Errorf("%s has become empty: restore its headers, or write a line that begins with # for none", paths[0])
	}
	values, err := parseHeaders(text)
	if err != nil {
		return nil, err
	}
	header := make(http.Header)
	for name, value := range values {
		header.Set(name, value)
	}
	header.Del("Content-Type") // the exporter sets both for its own encoding
	header.Del("Content-Encoding")
	return &header, nil
}

// addHeaders sets the file's current headers in h.
func (f *collectorFiles) addHeaders(h http.Header) {
	if ofFile := f.headers.Load(); ofFile != nil {
		maps.Copy(h, *ofFile)
	}
}

// transport returns one with the current certificates.
func (f *collectorFiles) transport() *http.Transport {
	now := credentials.Snapshot{Authorities: f.authorities.Load(), Certificate: f.certificate.Load()}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.http != nil && now == f.certificates {
		return f.http
	}
	if f.http != nil {
		f.http.CloseIdleConnections()
	}
	f.http = http.DefaultTransport.(*http.Transport).Clone()
	f.http.TLSClientConfig = now.TLS()
	f.http.MaxConnsPerHost = 2
	f.certificates = now
	return f.http
}

// FollowFiles puts changes of the headers file and of the collector's certificates in effect,
// within 4 s, until ctx ends. An invalid version is logged, and the one before it stays.
func (t *Tracer) FollowFiles(ctx context.Context) {
	filewatch.Poll(ctx, func() {
		for _, file := range t.files.bySetting {
			file.Poll()
		}
	})
}

// ReloadFiles reads those files at once, and returns the errors of those that are invalid or can't
// be read.
func (t *Tracer) ReloadFiles() (err error) {
	for _, file := range t.files.bySetting {
		err = errors.Join(err, file.Reload())
	}
	return err
}

// RefusedFiles returns the flag and the variables whose files have changes that are not in effect,
// sorted.
func (t *Tracer) RefusedFiles() (settings []string) {
	for setting, file := range t.files.bySetting {
		if file.Refused() {
			settings = append(settings, setting)
		}
	}
	slices.Sort(settings)
	return settings
}

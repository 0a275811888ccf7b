package config

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"time"

	"kvca/proxy/document"
	"kvca/proxy/engine/localtokens"
	"kvca/proxy/filewatch"
	"kvca/proxy/listen"
	"kvca/proxy/observe/accesslog"
	"kvca/proxy/observe/trace"
	"kvca/proxy/tenant"
	"kvca/router"
)

// checkStart tries the files and addresses that a node opens at startup, as the current user and
// without side effects. Each fault begins with its key. Problems that would not stop a node become
// warnings.
func (s *Settings) checkStart() (faults []error) {
	note := func(key string, err error) {
		for _, leaf := range document.Faults(err) {
			faults = append(faults, fmt.Errorf("%s: %w", key, leaf))
		}
	}
	f := &s.Access
	s.checkTLS("listen", "tls", f.ListenTLS, note)
	s.checkTLS("admin", "admin_tls", f.AdminTLS, note)
	s.checkTLS("picker", "picker_tls", f.PickerTLS, note)
	for key, file := range map[string]string{"admin_token_file": f.AdminTokenFile, "admin_read_token_file": f.AdminReadTokenFile} {
		if file != "" {
			_, err := readAdminToken(file)
			note(key, err)
		}
	}
	if f.KeysFile != "" {
		refused, err := tenant.Check(f.KeysFile)
		note("keys_file", err)
		for _, entry := range document.Faults(refused) {
			s.warn("keys_file: %v: this entry is refused, the rest of the file applies", entry)
		}
		s.checkTenants()
	}
	s.checkTimePerToken()
	if s.Telemetry.AccessLog.Path != "" {
		note("access_log", accesslog.Check(s.Telemetry.AccessLog.Path))
	}
	if s.Telemetry.TraceEndpoint != "" {
		note("trace_endpoint", s.checkTracer())
	} else if s.Telemetry.TraceHeadersFile != "" { // an OTEL_* variable may name the collector
		note("trace_headers_file", s.checkTracer())
	}
	for model, dir := range s.Index.Tokenizers {
		if _, err := localtokens.Open(dir); err != nil {
			note("tokenizer", fmt.Errorf("%s: %w", strings.TrimPrefix(model+"="+dir, "="), err))
		}
	}
	for _, b := range s.Backends {
		if err := b.CheckFiles(); err != nil {
			note("backend", fmt.Errorf("%s: %w", b.ID, err))
		}
	}
	s.checkDiscoveryFiles()
	// A node logs these itself when it opens the files.
	s.warnIfWorldReadable("cluster secret", s.Cluster.SecretFile)
	s.warnIfWorldReadable("TLS key", f.ListenTLS.Key)
	s.warnIfWorldReadable("admin API's TLS key", f.AdminTLS.Key)
	s.warnIfWorldReadable("picker's TLS key", f.PickerTLS.Key)
	s.checkListening(note)
	return faults
}

// checkTenants warns of the tenants' settings that have no effect, or another than was probably meant.
func (s *Settings) checkTenants() {
	tenants, err := tenant.Open(s.Access.KeysFile, nil)
	if err != nil {
		return // a fault already
	}
	if problem := tenants.Roster().ReserveProblem(s.Proxy.MaxActive); problem != "" {
		s.warn("keys_file: %s", problem)
	}
	p := &s.Proxy
	node := tenant.NodeFeatures{Queues: p.MaxActive != 0 || p.SessionWait > 0, Paces: p.MaxActive == router.AutoMaxActive, EnginePriority: p.EnginePriority}
	for _, warning := range tenants.Roster().Warnings(node) {
		s.warn("keys_file: %s", warning)
	}
}

// checkTimePerToken gives --time-per-token the warnings of a tenant's goal.
func (s *Settings) checkTimePerToken() {
	if s.Proxy.TimePerToken == 0 {
		return
	}
	if s.Proxy.MaxActive != router.AutoMaxActive {
		s.warn("time_per_token holds no lower priority back without --max-active auto")
	}
	if document.IsBareNumber(s.given["time_per_token"][0].Text) {
		s.warn("time_per_token has no unit, and so means seconds: want one, as in 80ms")
	}
}

// checkTLS loads a listener's certificates. It reports an unreadable file under that file's key.
func (s *Settings) checkTLS(listener, prefix string, t TLSFiles, note func(string, error)) {
	if t.Cert == "" || t.Key == "" {
		return // a fault already, or no TLS
	}
	readable := true
	for _, file := range []struct{ key, path string }{{"_cert", t.Cert}, {"_key", t.Key}, {"_client_ca", t.ClientCA}} {
		if file.path == "" {
			continue
		}
		if _, err := filewatch.ReadSetting(file.path, maxFileBytes); err != nil {
			readable = false
			note(prefix+file.key, fmt.Errorf("%q %w", file.path, err))
		}
	}
	if readable {
		_, err := listen.NewTLS(listen.TLSConfig{Listener: listener, CertFile: t.Cert, KeyFile: t.Key, ClientCAFile: t.ClientCA}, nil)
		note(prefix+"_cert", err)
	}
}

// checkTracer creates and closes a tracer without sending anything.
func (s *Settings) checkTracer() error {
	t, err := trace.New(trace.Config{Endpoint: s.Telemetry.TraceEndpoint, HeadersFile: s.Telemetry.TraceHeadersFile, Ratio: s.Telemetry.TraceRatio, Logger: slog.New(slog.DiscardHandler)})
	if t != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = t.Close(ctx) // there is nothing to send
	}
	return err
}

// lookupTimeout bounds the lookup of listen addresses.
const lookupTimeout = 5 * time.Second

// checkListening tries to bind each address. One in use is fine, because a node may be running.
func (s *Settings) checkListening(note func(string, error)) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	for _, at := range s.addresses() {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", at.address)
		switch {
		case err == nil:
			l.Close()
		case errors.Is(err, syscall.EADDRINUSE):
		case errors.Is(err, fs.ErrPermission):
			note(at.key, fmt.Errorf("this user may not listen at %s: ports below 1024 need CAP_NET_BIND_SERVICE", at.address))
		default:
			note(at.key, fmt.Errorf("this host can't listen at %s: %w", at.address, errors.Unwrap(err)))
		}
	}
	if s.Cluster.Gossip != "" && s.Cluster.Advertise != "" {
		_, err := resolveIP(ctx, s.Cluster.Advertise)
		note("advertise", err)
	}
}

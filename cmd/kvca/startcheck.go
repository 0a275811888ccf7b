package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"syscall"
	"time"

	"kvca/proxy/accesslog"
	"kvca/proxy/discovery"
	"kvca/proxy/document"
	"kvca/proxy/engine/localmodel"
	"kvca/proxy/listen"
	"kvca/proxy/tenant"
	"kvca/proxy/trace"
)

// checkStart finds what a node would refuse when it opens its parts: files that can't be
// read or used. It reads them as this process's user, and leaves nothing behind. Each fault
// begins with its key. What a node starts with all the same is a warning.
func (s *settings) checkStart() (faults []error) {
	note := func(key string, err error) {
		for _, leaf := range document.Faults(err) {
			faults = append(faults, fmt.Errorf("%s: %w", key, leaf))
		}
	}
	f := &s.front
	s.checkTLS("tls", f.listenTLS, note)
	s.checkTLS("admin_tls", f.adminTLS, note)
	for key, file := range map[string]string{"admin_token_file": f.adminToken, "admin_read_token_file": f.adminReadToken} {
		if file != "" {
			_, err := readAdminToken(file)
			note(key, err)
		}
	}
	if f.keys != "" {
		refused, err := tenant.Check(f.keys)
		note("keys_file", err)
		for _, entry := range document.Faults(refused) {
			s.warn("keys_file: %v: this entry is refused, the rest of the file is served", entry)
		}
	}
	if s.watch.log.Path != "" {
		note("access_log", accesslog.Check(s.watch.log.Path))
	}
	if s.watch.traceTo != "" {
		note("trace_endpoint", s.checkTracer())
	}
	for model, dir := range s.index.tokenizers {
		if _, err := localmodel.Open(dir); err != nil {
			note("tokenizer", fmt.Errorf("%s: %w", namedModel(model, dir), err))
		}
	}
	for _, b := range s.backends {
		if err := b.CheckFiles(); err != nil {
			note("backend", fmt.Errorf("%s: %w", b.ID, err))
		}
	}
	for _, spec := range f.discover {
		if err := discovery.CheckFile(spec); err != nil {
			s.warn("discover: no backends come from %s until this is mended: %v", spec, err)
		}
	}
	if text, err := readBounded(s.cluster.secretFile, maxFileBytes); err == nil && document.HasMark(text) {
		s.warn("cluster_secret_file: %s begins with a byte order mark, which is part of the secret: nodes whose file has none are kept out; save it as UTF-8 without", s.cluster.secretFile)
	}
	s.checkListening(note)
	return faults
}

func namedModel(model, dir string) string {
	if model == "" {
		return dir
	}
	return model + "=" + dir
}

// checkTLS reads the certificates of a listener. A file that can't be read is a fault of
// its own key.
func (s *settings) checkTLS(prefix string, t tlsFiles, note func(string, error)) {
	if t.cert == "" || t.key == "" {
		return // a fault already, or no TLS
	}
	readable := true
	for _, file := range []struct{ key, path string }{{"_cert", t.cert}, {"_key", t.key}, {"_client_ca", t.clientCA}} {
		if file.path == "" {
			continue
		}
		if _, err := readBounded(file.path, maxFileBytes); err != nil {
			readable = false
			note(prefix+file.key, fmt.Errorf("%q %w", file.path, err))
		}
	}
	if readable {
		_, err := listen.NewTLS(listen.TLSConfig{CertFile: t.cert, KeyFile: t.key, ClientCAFile: t.clientCA}, nil)
		note(prefix+"_cert", err)
	}
}

// checkTracer makes what sends spans and ends it at once: nothing is sent.
func (s *settings) checkTracer() error {
	t, err := trace.New(trace.Config{Endpoint: s.watch.traceTo, HeadersFile: s.watch.traceHeaders, Ratio: s.watch.traceRatio, Logger: slog.New(slog.DiscardHandler)})
	if t != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = t.Close(ctx) // there is nothing to send
	}
	return err
}

// lookupTimeout bounds the search for the address of a name to listen at.
const lookupTimeout = 5 * time.Second

// checkListening finds addresses that this process can't listen at. One that is taken is
// fine: a node may be running.
func (s *settings) checkListening(note func(string, error)) {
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
	if s.cluster.gossip != "" && s.cluster.advertise != "" {
		_, err := ipOf(ctx, s.cluster.advertise)
		note("advertise", err)
	}
}

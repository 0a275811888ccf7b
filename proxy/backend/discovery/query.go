package discovery

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/credentials"
	"kvca/internal/document"
	"kvca/proxy/backend"
	"kvca/state"
)

// specOptions is the part of a spec after "?". Keys that no source reads are errors.
type specOptions struct {
	values url.Values
	known  []string
	faults []error
	secret bool // it may hold a secret, so errors must not show it
	log    *slog.Logger
}

// readText returns a key's value, or def, and marks the key as known.
func (q *specOptions) readText(key, def string) string {
	q.known = append(q.known, key)
	switch list := q.values[key]; {
	case len(list) == 0:
		return def
	case len(list) > 1 || list[0] == "":
		q.faults = append(q.faults, fmt.Errorf("%s: given %d times: want one value", key, len(list)))
		return def
	default:
		return list[0]
	}
}

// oneOf reads a key whose value must be in want, in any letter case.
func (q *specOptions) oneOf(key, def string, want ...string) string {
	v := strings.ToLower(q.readText(key, def))
	if !slices.Contains(want, v) {
		q.faults = append(q.faults, fmt.Errorf("%s: %q: want one of %s", key, v, strings.Join(want, ", ")))
	}
	return v
}

const (
	defaultInterval = 10 * time.Second
	minInterval     = time.Second
	maxInterval     = time.Hour
)

// readInterval reads the time between lookups.
func (q *specOptions) readInterval() time.Duration {
	text := q.readText("interval", defaultInterval.String())
	d, err := document.Duration(text)
	if err != nil || d < minInterval || d > maxInterval {
		q.faults = append(q.faults, fmt.Errorf("interval: %q: want %v to %v", text, minInterval, maxInterval))
		return defaultInterval
	}
	return d
}

// err returns all errors, including those for unknown keys.
func (q *specOptions) err() error {
	for _, key := range slices.Sorted(maps.Keys(q.values)) {
		if !slices.Contains(q.known, key) {
			q.faults = append(q.faults, fmt.Errorf("%s: no such key: want one of %s", key, strings.Join(slices.Sorted(slices.Values(q.known)), ", ")))
		}
	}
	return errors.Join(q.faults...)
}

// backendTemplate holds the settings that all backends of a source share.
type backendTemplate struct {
	scheme string
	config backend.Config
}

// readTemplate reads the shared backend settings. name is the default TLS server name.
func (q *specOptions) readTemplate(name string) backendTemplate {
	s := backendTemplate{scheme: q.oneOf("scheme", "http", "http", "https", "h2c")}
	s.config = q.readSettings()
	s.config.APIKey, s.config.APIKeyFile = q.readKeyFile("api_key_file")
	s.config.AdminKey, s.config.AdminKeyFile = q.readKeyFile(AdminKeyFileKey)
	if s.scheme == "https" && s.config.ServerName == "" {
		s.config.ServerName = name
	}
	if _, err := s.at("127.0.0.1", 80).Complete(); err != nil {
		q.faults = append(q.faults, err)
	}
	q.checkClientCertificate(&s.config)
	return s
}

// checkClientCertificate reads the source's client certificate, if it has one, so that an error
// shows before the first backend does.
func (q *specOptions) checkClientCertificate(c *backend.Config) {
	q.secret = q.secret || slices.ContainsFunc(q.values[clientKeyFileKey], func(file string) bool { return state.MaybeSecret(os.Stat, file) })
	if c.ClientCertFile == "" || c.ClientKeyFile == "" {
		return
	}
	warnIfWorldReadable(q.log, c.ClientKeyFile)
	if err := c.CheckFiles(); err != nil {
		q.faults = append(q.faults, err)
	}
}

// notInQuery are the keys of a listed backend that readSettings skips. A source's backends can't
// share them, or they have a form of their own in a query.
var notInQuery = []string{"id", "url", "cache_tokens", "insecure_skip_verify", drainingKey, "models", "api_key_file", AdminKeyFileKey}

// readSettings reads the keys that a listed backend has too, except those for key files.
func (q *specOptions) readSettings() backend.Config {
	var e entry
	for _, f := range e.fields() {
		if slices.Contains(notInQuery, f.key) {
			continue
		}
		text := q.readText(f.key, "")
		if text == "" {
			continue
		}
		if err := f.set(document.Value{Kind: document.Scalar, Text: text}); err != nil {
			q.faults = append(q.faults, fmt.Errorf("%s: %w", f.key, err))
		}
	}
	if models := q.readText("models", ""); models != "" {
		e.config.Models = strings.Split(models, ",")
	}
	return e.config
}

// readKeyFile returns the file that a parameter names and its first key, or "" twice without that
// parameter.
func (q *specOptions) readKeyFile(name string) (key, file string) {
	file = q.readText(name, "")
	if file == "" {
		return "", ""
	}
	warnIfWorldReadable(q.log, file)
	q.secret = q.secret || state.MaybeSecret(os.Stat, file)
	key, err := ReadKey(file)
	if err != nil {
		q.faults = append(q.faults, fmt.Errorf("%s: %w", name, err))
	}
	return key, file
}

// at is the backend at a host and port.
func (s backendTemplate) at(host string, port uint16) backend.Config {
	c, address := s.config, net.JoinHostPort(host, strconv.Itoa(int(port)))
	c.ID, c.URL = address, s.scheme+"://"+address
	return c
}

const (
	maxKeyBytes  = 64 << 10
	maxFileBytes = 1 << 20
)

// ReadKey reads a file that holds one key. Of a new key and the old one on the next line, it
// returns the new one.
func ReadKey(name string) (string, error) {
	if _, err := readSecretPath(name); err != nil {
		return "", err
	}
	keys, err := credentials.KeyFile.Read(name)
	if err != nil {
		return "", err
	}
	return (*keys)[0], nil
}

// warnIfWorldReadable warns if all users of the host can read the key file.
func warnIfWorldReadable(log *slog.Logger, keyFile string) {
	if keyFile != "" && state.OpenTo(os.Stat, keyFile, 0o004) {
		log.Warn("the backends' key file can be read by everyone on this host: chmod o-rwx", "file", keyFile)
	}
}

func readPort(text string) (int, error) {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return 0, fmt.Errorf("port %q: want a number from 1 to 65535", text)
	}
	return int(port), nil
}

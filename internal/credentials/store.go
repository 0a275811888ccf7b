package credentials

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
)

// Store follows each file once, for as long as a backend names it. So it holds at most four files for each backend. Its methods may
// be called from any goroutine.
type Store struct {
	log *slog.Logger

	mu    sync.Mutex
	files map[fileID]*sharedFile
}

// fileID tells files apart. One path under two settings is followed twice.
type fileID struct{ setting, paths string }

type sharedFile struct {
	Follower
	id       fileID
	refcount int // guarded by Store.mu
}

// NewStore returns a Store without files.
func NewStore(log *slog.Logger) *Store { return &Store{log: log, files: make(map[fileID]*sharedFile)} }

func (s *Store) list() []*sharedFile {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.files))
}

// Poll is Follower.Poll for all files.
func (s *Store) Poll() {
	for _, f := range s.list() {
		f.Poll()
	}
}

// Reload is Follower.Reload for all files. It returns the errors of all.
func (s *Store) Reload() (err error) {
	for _, f := range s.list() {
		err = errors.Join(err, f.Reload())
	}
	return err
}

// Refused returns the settings, such as ca_file, of which a file's latest version is not in force. They are sorted.
func (s *Store) Refused() (settings []string) {
	for _, f := range s.list() {
		if f.Refused() {
			settings = append(settings, f.id.setting)
		}
	}
	slices.Sort(settings)
	return slices.Compact(settings)
}

// Settings name one backend's credentials. Each may be empty.
type Settings struct {
	// APIKey and AdminKey count where no file is named, and until that file can first be read.
	APIKey, AdminKey string

	APIKeyFile, AdminKeyFile, CAFile, ClientCertFile, ClientKeyFile string
}

// Set is one backend's share of a Store. It never changes, but what Load returns does.
type Set struct {
	store  *Store
	shared []*sharedFile

	givenAPIKey, givenAdminKey *Keys
	apiKeys, adminKeys         *File[Keys]
	authorities                *File[x509.CertPool]
	certificate                *File[tls.Certificate]
}

// Open begins to follow a backend's files. It fails if one that is not followed yet is invalid or can't be read, unless that is the
// file of a key which Settings has too. The caller closes the Set.
func (s *Store) Open(c Settings) (*Set, error) {
	set := &Set{store: s, givenAPIKey: asKeys(c.APIKey), givenAdminKey: asKeys(c.AdminKey)}
	var apiErr, adminErr, caErr, certErr error
	set.apiKeys, apiErr = acquire(set, "api_key_file", KeyFile, c.APIKeyFile)
	set.adminKeys, adminErr = acquire(set, "admin_key_file", KeyFile, c.AdminKeyFile)
	set.authorities, caErr = acquire(set, "ca_file", Authorities, c.CAFile)
	set.certificate, certErr = acquire(set, "client_cert_file", Certificate, c.ClientCertFile, c.ClientKeyFile)
	if err := errors.Join(s.excuse(apiErr, c.APIKey), s.excuse(adminErr, c.AdminKey), caErr, certErr); err != nil {
		set.Close()
		return nil, err
	}
	return set, nil
}

// excuse logs and drops the error of a key file whose key was read earlier, as by a discovery source at its start.
func (s *Store) excuse(err error, earlierKey string) error {
	if err == nil || earlierKey == "" {
		return err
	}
	s.log.Error("a key file is invalid; the key that was read with the settings is used", "error", err)
	return nil
}

func asKeys(key string) *Keys {
	if key == "" {
		return nil
	}
	return &Keys{key}
}

// acquire adds a file to the set, and reads it unless it has a valid content already. It returns nil for an empty path.
func acquire[T any](set *Set, setting string, format Format[T], paths ...string) (*File[T], error) {
	if paths[0] == "" {
		return nil, nil
	}
	s, id := set.store, fileID{setting, strings.Join(paths, "\x00")}
	s.mu.Lock()
	if s.files[id] == nil {
		s.files[id] = &sharedFile{Follower: NewFile(setting, format, s.log, paths...), id: id}
	}
	shared := s.files[id]
	shared.refcount++
	s.mu.Unlock()
	set.shared = append(set.shared, shared)
	file := shared.Follower.(*File[T])
	if file.Load() != nil {
		return file, nil
	}
	return file, file.Reload()
}

// HasFiles reports whether the set names a file.
func (set *Set) HasFiles() bool { return len(set.shared) > 0 }

// Close ends the set's use of its files. Call it once. Load still works afterwards.
func (set *Set) Close() {
	set.store.mu.Lock()
	defer set.store.mu.Unlock()
	for _, f := range set.shared {
		f.refcount--
		if f.refcount == 0 {
			delete(set.store.files, f.id)
		}
	}
}

// Snapshot is what a Set holds at one time. Each member is nil for none, and another pointer after a change.
type Snapshot struct {
	APIKeys, AdminKeys *Keys
	Authorities        *x509.CertPool
	Certificate        *tls.Certificate
}

// Load returns what is in force.
func (set *Set) Load() Snapshot {
	return Snapshot{
		APIKeys: cmp.Or(set.apiKeys.Load(), set.givenAPIKey), AdminKeys: cmp.Or(set.adminKeys.Load(), set.givenAdminKey),
		Authorities: set.authorities.Load(), Certificate: set.certificate.Load(),
	}
}

// TLS returns new settings for connections with these certificates. They have an empty cache of sessions, since a resumed session
// keeps the certificates that it began with.
func (s Snapshot) TLS() *tls.Config {
	const sessions = 8
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: s.Authorities, ClientSessionCache: tls.NewLRUClientSessionCache(sessions)}
	if s.Certificate != nil {
		config.Certificates = []tls.Certificate{*s.Certificate}
	}
	return config
}

package backend

import (
	"context"
	"crypto/tls"
	"log/slog"
	"sync"

	"kvca/internal/credentials"
	"kvca/internal/filewatch"
)

// followedFiles are the files that a pool's backends use, and the goroutine that polls them.
// Renewed keys and certificates take effect at running backends, which keep their health and what
// is known about their caches.
type followedFiles struct {
	*credentials.Store
	stop    context.CancelFunc // nil until a backend uses a file; guarded by Pool.mu
	polling sync.WaitGroup
}

// startPolling starts the goroutine, unless it runs or set has no file. Pool.Close ends it. p.mu is
// held.
func (p *Pool) startPolling(set *credentials.Set) {
	if p.files.stop != nil || !set.HasFiles() {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.files.stop = cancel
	p.files.polling.Go(func() {
		filewatch.Poll(ctx, func() {
			p.files.Poll()
			p.refreshCredentials()
		})
	})
}

// ReloadFiles reads the backends' keys and certificates at once. Without it a change takes up to
// 4 s. It returns the errors of the files that are invalid or can't be read, whose previous
// versions stay in effect.
func (p *Pool) ReloadFiles() error {
	err := p.files.Reload()
	p.refreshCredentials()
	return err
}

// RefusedFiles returns the settings of backends, such as ca_file, whose file's latest version is
// not in effect.
func (p *Pool) RefusedFiles() []string { return p.files.Refused() }

func (p *Pool) refreshCredentials() {
	for _, b := range p.Backends() {
		b.mu.Lock()
		change := b.loadCredentials()
		b.mu.Unlock()
		b.finishCredentialChange(change)
	}
}

// appliedCredentials are what a backend's sender was last given.
type appliedCredentials struct {
	credentials.Snapshot
	keyHeader string
}

// credentialChange says what loadCredentials has replaced.
type credentialChange struct{ keys, certificates bool }

// loadCredentials gives the sender what b.credentials holds now. b.mu is held, or b is not shared
// yet.
func (b *Backend) loadCredentials() credentialChange {
	before, now := b.applied, appliedCredentials{b.credentials.Load(), b.config.APIKeyHeader}
	b.applied = now
	change := credentialChange{
		keys:         now.APIKeys != before.APIKeys || now.keyHeader != before.keyHeader,
		certificates: now.Authorities != before.Authorities || now.Certificate != before.Certificate,
	}
	if change.keys {
		b.keys.Store(newKeyChoice(now.APIKeys, now.keyHeader, b.acceptedKey()))
	}
	b.adminKeys.Store(now.AdminKeys)
	if change.certificates || b.tls.Load() == nil {
		b.tls.Store(b.config.tlsWith(now.Snapshot))
	}
	return change
}

// finishCredentialChange triggers a check of the engine with its new credentials. That needs a new
// connection: on an old one, health checks would pass with certificates that fail each new request.
// b.mu is not held.
func (b *Backend) finishCredentialChange(change credentialChange) {
	if change.certificates {
		b.client.CloseIdleConnections()
	}
	if change.keys {
		b.inbox.relist.Store(true)
	}
	if change.keys || change.certificates {
		b.inbox.probeNow()
	}
}

func (c *Config) credentialSettings() credentials.Settings {
	return credentials.Settings{
		APIKey: c.APIKey, AdminKey: c.AdminKey, APIKeyFile: c.APIKeyFile, AdminKeyFile: c.AdminKeyFile,
		CAFile: c.CAFile, ClientCertFile: c.ClientCertFile, ClientKeyFile: c.ClientKeyFile,
	}
}

// TLS returns the settings of connections to the backend, with what its files hold now. It fails if
// CAFile or the client certificate is invalid or can't be read.
func (c Config) TLS() (*tls.Config, error) {
	files := credentials.Settings{CAFile: c.CAFile, ClientCertFile: c.ClientCertFile, ClientKeyFile: c.ClientKeyFile}
	set, err := credentials.NewStore(slog.New(slog.DiscardHandler)).Open(files)
	if err != nil {
		return nil, err
	}
	defer set.Close()
	return c.tlsWith(set.Load()), nil
}

func (c *Config) tlsWith(certificates credentials.Snapshot) *tls.Config {
	config := certificates.TLS()
	config.ServerName = c.ServerName
	config.InsecureSkipVerify = c.InsecureSkipVerify // the operator's own choice, off by default
	return config
}

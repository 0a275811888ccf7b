package node

import (
	"context"
	"fmt"
	"log/slog"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/filewatch"
)

// followedFiles are the files beside --config that a node reads again while it runs. They are all
// registered before Run.
type followedFiles struct {
	log      *slog.Logger
	watchers []func(context.Context) // each follows files until its context ends
	onHangup []func() error          // each rereads or reopens files on SIGHUP
	secrets  []secretFile            // the tokens, secrets and certificates among them
	owners   []fileOwner
}

// secretFile is the file of a flag. refused reports whether its latest version is not in effect.
type secretFile struct {
	flag    string
	refused func() bool
}

// fileOwner follows the files of its outgoing connections by itself, as the pool of backends and
// the tracer do.
type fileOwner interface {
	ReloadFiles() error
	// RefusedFiles returns the settings, such as ca_file, whose file's latest version is not in
	// effect.
	RefusedFiles() []string
}

// addOwner makes SIGHUP reload an owner's files, and status show those that it rejects.
func (f *followedFiles) addOwner(owner fileOwner) {
	f.owners = append(f.owners, owner)
	f.onHangup = append(f.onHangup, owner.ReloadFiles)
}

// refused returns the flags and the other settings whose files have changes that are not in effect.
func (f *followedFiles) refused() (settings []string) {
	for _, file := range f.secrets {
		if file.refused() {
			settings = append(settings, "--"+file.flag)
		}
	}
	for _, owner := range f.owners {
		settings = append(settings, owner.RefusedFiles()...)
	}
	return settings
}

// follow passes a secret file's content to apply, and again on each change while the node runs.
// Only an error with the first content is returned; later ones are logged.
func (f *followedFiles) follow(flag, path string, apply func(content []byte) error) error {
	w := filewatch.New(config.MaxKeyBytes, path)
	contents, err := w.Read()
	if err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	if err := apply(contents[0]); err != nil {
		return fmt.Errorf("--%s: read %s: %w", flag, path, err)
	}
	f.secrets = append(f.secrets, secretFile{flag, w.Refused})
	f.watchers = append(f.watchers, func(ctx context.Context) {
		w.Run(ctx, f.log, func(contents [][]byte) error { return apply(contents[0]) })
	})
	return nil
}

// Package statedir reads and writes the files that a node keeps between its runs.
//
// One node at a time has a directory. A write makes a new file and renames it, so a crash or a full
// disk leaves the previous one. The file "cluster" says which cluster the directory belongs to, and
// which files it must have:
//
//	{"name":"production","secrets":["5d41402abc4b2a76"],"files":["keys"]}
//
// A directory without that file belongs to the next node that uses it. A node that can't read a
// file, or finds another cluster's, must not start: it would serve keys that were revoked.
package statedir

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
)

const clusterFile = "cluster"

// Remedy is the advice for a file that is damaged or missing.
const Remedy = "restore it from a backup, or move the whole directory away. The node then gets its state from a running peer. " +
	"Without a peer, drains and created keys are lost, and revoked keys that are still in a keys file work again"

// Cluster identifies a cluster.
type Cluster struct {
	Name string `json:"name"`
	// Secrets has a Digest of the hash key and of each cluster secret, as far as the cluster has
	// them.
	Secrets []string `json:"secrets,omitempty"`
}

// record is the content of the file "cluster".
type record struct {
	Cluster
	Files []string `json:"files,omitempty"`
}

// Digest returns what Cluster.Secrets has for a secret.
func Digest(secret []byte) string {
	sum := sha256.Sum256(append([]byte("kvca state directory "), secret...))
	return hex.EncodeToString(sum[:8])
}

// differenceFrom returns "" if both may be the same cluster. A cluster may get its first secret,
// and may replace one secret at a time.
func (c Cluster) differenceFrom(stored Cluster) string {
	isShared := func(digest string) bool { return slices.Contains(stored.Secrets, digest) }
	switch {
	case c.Name != stored.Name:
		return fmt.Sprintf("the cluster %.80q, and this node's is %q", stored.Name, c.Name)
	case len(c.Secrets) > 0 && len(stored.Secrets) > 0 && !slices.ContainsFunc(c.Secrets, isShared):
		return "a cluster with another hash key and cluster secret"
	}
	return ""
}

// ErrInUse is the error of Open for a directory that a running node has.
var ErrInUse = errors.New("another node uses the directory: give each node its own")

// Dir is a node's state directory. It is safe for concurrent use.
type Dir struct {
	path    string
	cluster func() Cluster

	mu     sync.Mutex
	locked *os.File // the directory; nil until it could be opened
	// recorded is the content of the file "cluster", or nil without one.
	recorded []byte
	files    []string // that were written, in any run
}

// Open creates and locks a directory. A directory that can't be created is not an error here, since
// Write reports that. cluster returns the node's cluster as it is now. The caller must call Close.
func Open(path string, cluster func() Cluster) (*Dir, error) {
	d := &Dir{path: path, cluster: cluster}
	if err := d.lock(); errors.Is(err, ErrInUse) {
		return nil, err
	}
	if err := d.checkCluster(); err != nil {
		d.unlock()
		return nil, err
	}
	return d, nil
}

// Copy makes a new directory with the files of one that another node may be using.
func Copy(from, to string) error {
	temporary := to + ".new"
	defer os.RemoveAll(temporary)
	err := fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || filepath.Ext(name) == ".new" {
			return err
		}
		text, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		return replace(filepath.Join(temporary, name), text)
	})
	if err := errors.Join(err, os.MkdirAll(temporary, 0o700)); err != nil {
		return err
	}
	return os.Rename(temporary, to)
}

func (d *Dir) lock() error {
	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return err
	}
	directory, err := os.Open(d.path)
	if err != nil {
		return err
	}
	if isLockedByOther(directory) {
		directory.Close()
		return fmt.Errorf("%s: %w", d.path, ErrInUse)
	}
	d.locked = directory
	return nil
}

func (d *Dir) unlock() {
	if d.locked != nil {
		d.locked.Close()
	}
}

func (d *Dir) checkCluster() (err error) {
	if d.recorded, err = d.Read(clusterFile); err != nil || d.recorded == nil {
		return err
	}
	var stored record
	if json.Unmarshal(d.recorded, &stored) != nil {
		return fmt.Errorf("%s is damaged: delete it if the directory belongs to this node's cluster", d.Path(clusterFile))
	}
	if difference := d.cluster().differenceFrom(stored.Cluster); difference != "" {
		return fmt.Errorf("%s has the state of %s: move the directory away, or give this node another. "+
			"If you have only renamed the cluster or replaced its secrets, delete %s", d.path, difference, d.Path(clusterFile))
	}
	for _, name := range stored.Files {
		if !d.Has(name) {
			return fmt.Errorf("%s is missing: %s", d.Path(name), Remedy)
		}
	}
	d.files = stored.Files
	_ = d.recordCluster() // Write reports a directory that can't be written
	return nil
}

// Path returns the path of a file in the directory.
func (d *Dir) Path(name string) string { return filepath.Join(d.path, name) }

// Has reports whether a file may exist.
func (d *Dir) Has(name string) bool {
	_, err := os.Lstat(d.Path(name))
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
}

// Read returns a file's content, and nil only if there is no such file.
func (d *Dir) Read(name string) ([]byte, error) {
	text, err := os.ReadFile(d.Path(name))
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return nil, nil
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("%w: let the node's user (%d) own the directory and its files, as with chown -R", err, os.Getuid())
	}
	return text, err
}

// Write replaces a file by some parts, and returns once it is on the disk.
func (d *Dir) Write(name string, parts ...[]byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.locked == nil {
		if files, _ := os.ReadDir(d.path); len(files) > 0 {
			return fmt.Errorf("%s has appeared after the node's start: restart the node to read it", d.path)
		}
		if err := d.lock(); err != nil {
			return err
		}
	}
	if err := replace(d.Path(name), parts...); err != nil {
		return err
	}
	d.files = append(slices.DeleteFunc(d.files, func(other string) bool { return other == name || !d.Has(other) }), name)
	slices.Sort(d.files)
	return d.recordCluster()
}

func (d *Dir) recordCluster() error {
	text, _ := json.Marshal(record{d.cluster(), d.files}) // texts: can't fail
	if bytes.Equal(text, d.recorded) && d.Has(clusterFile) {
		return nil
	}
	if err := replace(d.Path(clusterFile), text); err != nil {
		return err
	}
	d.recorded = text
	return nil
}

// Close records a cluster secret that was rotated while the node ran, and unlocks the directory.
func (d *Dir) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.Has(clusterFile) {
		_ = d.recordCluster() // at worst the next start asks the operator
	}
	d.unlock()
}

func replace(path string, parts ...[]byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	temporary := path + ".new"
	defer os.Remove(temporary)
	if err := writeAndSync(temporary, parts); err != nil {
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}
	directory, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(directory.Sync(), directory.Close())
}

func writeAndSync(path string, parts [][]byte) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	for _, part := range parts {
		if _, err := file.Write(part); err != nil {
			return errors.Join(err, file.Close())
		}
	}
	return errors.Join(file.Sync(), file.Close())
}

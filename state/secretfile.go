package state

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
)

// Stat looks at a file, as os.Stat does.
type Stat = func(path string) (fs.FileInfo, error)

// OpenTo reports whether a file's mode has any of these permission bits, such as 0o004 for
// world-readable. It returns false if stat fails.
func OpenTo(stat Stat, path string, rights fs.FileMode) bool {
	info, err := stat(path)
	return err == nil && info.Mode().Perm()&rights != 0
}

// shortName is the length in bytes below which a bare name counts as a file name. Tokens and keys
// are longer.
const shortName = 16

// MaybeSecret reports whether the supposed path of a secret file may be the secret itself, passed
// by mistake. Errors must not repeat it then. It counts as a path if the file exists, if its first
// directory exists, or if it is a short bare name.
func MaybeSecret(stat Stat, given string) bool {
	if _, err := stat(given); err == nil || errors.Is(err, fs.ErrPermission) {
		return false
	}
	root := ""
	if filepath.IsAbs(given) {
		root = "/"
	}
	top, _, below := strings.Cut(strings.TrimLeft(given, "/"), "/")
	if !below {
		return len(given) >= shortName
	}
	_, err := stat(root + top)
	return err != nil
}

// ErrMaybeSecret replaces the error from opening a file if MaybeSecret is true.
var ErrMaybeSecret = errors.New("no such file (the value is not shown, since it may be the secret itself): want the path of a file that holds the secret")

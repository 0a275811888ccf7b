package state

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
)

// Stat looks at a file, as os.Stat does.
type Stat = func(path string) (fs.FileInfo, error)

// OpenTo is whether others than the owner of a file have one of these rights on it:
// 0o004 is that everyone on the host can read it. A file that can't be looked at is not
// open.
func OpenTo(stat Stat, path string, rights fs.FileMode) bool {
	info, err := stat(path)
	return err == nil && info.Mode().Perm()&rights != 0
}

// shortName is the length in bytes below which a single name is taken for a file's: tokens
// and keys are longer.
const shortName = 16

// MaybeSecret is whether a text that was given as the path of a file with a secret may be
// the secret itself, as of a variable that holds the token and not its file. Errors must not
// repeat it then. It is taken for a path where a file has it, where the folder that it begins
// with is there, and where it is short.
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

// ErrMaybeSecret stands for the error of opening a file where MaybeSecret holds.
var ErrMaybeSecret = errors.New("there is no such file, and what was given is not shown since it may be the secret itself: want the path of a file that holds the secret")

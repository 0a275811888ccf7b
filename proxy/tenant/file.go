package tenant

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"
	"kvca/state"
)

const (
	maxFileBytes = 1 << 20 // half a second to parse
	maxSaltBytes = 256
)

// readSaltFile reads a salt from a file and trims white space. A relative path starts at the keys
// file's directory.
func (f *decoder) readSaltFile(name string, p position) (salt, path string) {
	path = name
	if !filepath.IsAbs(path) {
		path = filepath.Join(filepath.Dir(f.path), path)
	}
	if _, err := os.Stat(path); err != nil && state.MaybeSecret(os.Stat, name) {
		f.fault(p, "%v", state.ErrMaybeSecret)
		return "", path
	}
	text, err := filewatch.ReadSetting(path, maxSaltBytes+2)
	if err != nil {
		f.fault(p, "%.200q %v", path, err)
		return "", path
	}
	if salt, err = document.Secret(text); err == nil {
		err = checkSalt(salt)
	}
	if err != nil {
		f.fault(p, "%.200q %v", path, err)
	}
	return salt, path
}

// checkSalt returns an error if a salt can't be sent in a request. The error never shows the salt.
func checkSalt(salt string) error {
	if salt == "" || len(salt) > maxSaltBytes {
		return fmt.Errorf("holds a salt of %d bytes: want 1 to %d", len(salt), maxSaltBytes)
	}
	if !utf8.ValidString(salt) || strings.IndexFunc(salt, unicode.IsControl) >= 0 {
		return fmt.Errorf("holds a salt with bytes that are no text: want one line of it, such as `openssl rand -hex 32` prints")
	}
	return nil
}

// permissionProblem describes unsafe permissions of the file, or returns "".
func permissionProblem(path string, salted bool) string {
	switch {
	case state.OpenTo(os.Stat, path, 0o002):
		return "everyone may write the keys file, and so give themselves a key: chmod o-w"
	case salted && state.OpenTo(os.Stat, path, 0o004):
		return "everyone may read the keys file, and there are salts in it: chmod o-r, or use cache_salt_file"
	}
	return ""
}

package tenant

import (
	"cmp"
	"errors"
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

// saltFile returns a decoder that reads a tenant's salt from a file and trims white space. A relative
// path starts at the keys file's directory.
func (r *parsedFile) saltFile(t *Tenant) decodeFunc {
	return r.scalar("a file's path", func(name string) error {
		if name == "" {
			return errors.New("is empty: want a file's path")
		}
		path := name
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(r.path), path)
		}
		r.files = append(r.files, path)
		if _, err := os.Stat(path); err != nil && state.MaybeSecret(os.Stat, name) {
			return state.ErrMaybeSecret
		}
		text, unread := filewatch.ReadSetting(path, maxSaltBytes+2)
		salt, undecoded := document.Secret(text)
		if err := cmp.Or(unread, undecoded, checkSalt(salt)); err != nil {
			return fmt.Errorf("%.200q %w", path, err)
		}
		t.CacheSalt = salt
		return nil
	})
}

// checkSalt returns an error if a salt can't be sent in a request. The error never shows the salt.
func checkSalt(salt string) error {
	if salt == "" || len(salt) > maxSaltBytes {
		return fmt.Errorf("holds a salt of %d bytes: want 1 to %d", len(salt), maxSaltBytes)
	}
	if !utf8.ValidString(salt) || strings.IndexFunc(salt, unicode.IsControl) >= 0 {
		return fmt.Errorf("holds a salt with non-text bytes: want one line of it, such as `openssl rand -hex 32` prints")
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

package config

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"os"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"
	"kvca/state"
	"kvca/state/chain"
)

// CheckSecretFile validates the path of a secret file. Its error omits the value, which may be the
// secret.
func CheckSecretFile(v string) error {
	if err := notEmpty(v); err != nil {
		return err
	}
	if state.MaybeSecret(os.Stat, v) {
		return state.ErrMaybeSecret
	}
	return nil
}

// warnIfWorldReadable warns if all users can read a secret file. It is not a fault, because mounted
// secrets often have that mode inside a private mount.
func (s *Settings) warnIfWorldReadable(what, file string) {
	if file != "" && state.OpenTo(os.Stat, file, 0o004) {
		s.warn("the %s can be read by everyone on this host: chmod o-rwx %s", what, file)
	}
}

// warnWorldReadableSecrets checks the modes of secret files that are opened later. TLS keys, the cluster
// secret and salts are checked where they are read.
func (s *Settings) warnWorldReadableSecrets() {
	s.warnIfWorldReadable("admin API's token", s.Access.AdminTokenFile)
	s.warnIfWorldReadable("admin API's token for reading", s.Access.AdminReadTokenFile)
	s.warnIfWorldReadable("key of the links' certificate", s.Cluster.KeyFile)
	s.warnIfWorldReadable("file of headers for traces", s.Telemetry.TraceHeadersFile)
}

// warnSecretEncoding warns if an editor's encoding has become part of the cluster secret.
// Removing it would change the keys of running clusters, and so split them in an upgrade.
func (s *Settings) warnSecretEncoding() {
	text, _ := filewatch.ReadSetting(s.Cluster.SecretFile, maxFileBytes) // the option reports errors
	text = bytes.TrimSpace(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")))
	if plain, _ := document.Plain(text); !bytes.Equal(plain, text) {
		s.warn("cluster_secret_file: %s has a byte order mark, UTF-16 or CR line ends, which count as part of the secret: nodes with a plain copy are rejected; save it as plain UTF-8", s.Cluster.SecretFile)
	}
}

// setHashKey reads the hash key: 32 hex digits or exactly 16 bytes. Errors never show any of it.
func (s *Settings) setHashKey(name string) error {
	if err := CheckSecretFile(name); err != nil {
		return err
	}
	text, err := filewatch.ReadSetting(name, MaxKeyBytes)
	if err != nil {
		return fmt.Errorf("%q %w", name, err)
	}
	digits, err := document.Secret(text)
	key, broken := chain.ParseKey(digits)
	if err = cmp.Or(err, broken); err != nil && len(text) == 16 {
		key, err = chain.ParseKey(hex.EncodeToString(text))
	}
	if err != nil {
		return fmt.Errorf("%q holds no key: want 32 hex digits or 16 bytes, found %d bytes", name, len(text))
	}
	s.HashKey = &key
	s.warnIfWorldReadable("hash key", name)
	return nil
}

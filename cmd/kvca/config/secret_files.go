package config

import (
	"bytes"
	"os"

	"kvca/internal/filewatch"
	"kvca/proxy/document"
	"kvca/state"
)

// CheckSecretFile checks the path of a file that holds a secret. Its error does not repeat
// what may be the secret itself.
func CheckSecretFile(v string) error {
	if err := notEmpty(v); err != nil {
		return err
	}
	if state.MaybeSecret(os.Stat, v) {
		return state.ErrMaybeSecret
	}
	return nil
}

// warnOfReaders tells of a file with a secret that everyone on the host can read. Mounted
// secrets often are such, where only one user can get at the mount: so this is no fault.
func (s *Settings) warnOfReaders(what, file string) {
	if file != "" && state.OpenTo(os.Stat, file, 0o004) {
		s.warn("the %s can be read by everyone on this host: chmod 600 %s", what, file)
	}
}

// warnOfOpenFiles looks at the files with secrets that are opened later. Those of TLS, of
// the cluster's secret and of tenants' salts are looked at where they are read.
func (s *Settings) warnOfOpenFiles() {
	s.warnOfReaders("admin API's token", s.Access.AdminTokenFile)
	s.warnOfReaders("admin API's token for reading", s.Access.AdminReadTokenFile)
	s.warnOfReaders("key of the links' certificate", s.Cluster.KeyFile)
	s.warnOfReaders("file of headers for traces", s.Telemetry.TraceHeadersFile)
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

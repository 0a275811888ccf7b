package config

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// FindDefaultStateDir sets Access.DefaultStateDir, unless the node has no home directory, or no
// file by which a later run could be recognized. env is as Sources.Env.
//
// The name follows from the cluster's name and that file's path. So a setup finds its directory
// under any node name and port, and another setup on the same host does not.
func (s *Settings) FindDefaultStateDir(env func(string) (string, bool)) {
	root := stateRoot(env)
	file := s.definingFile()
	path, err := filepath.Abs(file)
	if root == "" || file == "" || err != nil {
		return
	}
	sum := sha256.Sum256([]byte(s.Proxy.Cluster + "\n" + path))
	s.Access.DefaultStateDir = filepath.Join(root, fmt.Sprintf("%s-%x", filepath.Base(path), sum[:6]))
}

// definingFile returns the file that stands for a setup. The configuration file comes first, so
// that the node stays closed if keys_file is lost from it. A joined node may have only its secrets.
func (s *Settings) definingFile() string {
	if s.Access.KeysFile != "" && s.origins["keys_file"].position != s.file.name {
		return s.Access.KeysFile
	}
	return cmp.Or(s.file.name, s.Cluster.SecretFile, s.Cluster.CertFile)
}

// stateRoot returns the directory for all of a user's setups, or "". It is systemd's
// StateDirectory, or else follows the XDG Base Directory Specification.
func stateRoot(env func(string) (string, bool)) string {
	if env == nil {
		return ""
	}
	if list, _ := env("STATE_DIRECTORY"); list != "" {
		first, _, _ := strings.Cut(list, ":")
		return first
	}
	if root, _ := env("XDG_STATE_HOME"); filepath.IsAbs(root) {
		return filepath.Join(root, "kvca")
	}
	home, _ := env("HOME")
	if _, err := os.Stat(home + "/."); home == "" || err != nil { // a service may have root's HOME
		return ""
	}
	return filepath.Join(home, ".local", "state", "kvca")
}

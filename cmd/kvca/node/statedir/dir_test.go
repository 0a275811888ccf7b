package statedir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func cluster(name string, secrets ...string) func() Cluster {
	return func() Cluster { return Cluster{name, secrets} }
}

func mustOpen(t *testing.T, path string, c func() Cluster) *Dir {
	t.Helper()
	d, err := Open(path, c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Close)
	return d
}

func TestOpenRejectsAnotherClustersState(t *testing.T) {
	for _, c := range []struct {
		first, second func() Cluster
		want          string
	}{
		{cluster("staging", "a"), cluster("production", "a"), `the cluster "staging"`},
		{cluster("kvca", "a", "b"), cluster("kvca", "c", "d"), "another hash key"},
		{cluster("kvca", "a", "b"), cluster("kvca", "c", "b"), ""},
		{cluster("kvca"), cluster("kvca", "a"), ""},
	} {
		path := t.TempDir()
		first := mustOpen(t, path, c.first)
		first.Write("keys", []byte("x"))
		first.Close()
		second, err := Open(path, c.second)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v after %v: error %v, want %q", c.second(), c.first(), err, c.want)
		}
		if err == nil {
			second.Close()
			continue
		}
		os.Remove(filepath.Join(path, clusterFile)) // as the error advises
		if text, _ := mustOpen(t, path, c.second).Read("keys"); string(text) != "x" {
			t.Errorf("the file has become %q", text)
		}
	}
}

func TestCloseRecordsARotatedSecret(t *testing.T) {
	path, secret := t.TempDir(), "old"
	d := mustOpen(t, path, func() Cluster { return Cluster{"kvca", []string{"old hash key", secret}} })
	d.Write("keys", []byte("x"))
	secret = "new"
	d.Close()
	mustOpen(t, path, cluster("kvca", "new hash key", "new"))
}

func TestAFullDiskLeavesThePreviousFile(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("this system has no /dev/full")
	}
	d := mustOpen(t, filepath.Join(t.TempDir(), "state"), cluster("kvca"))
	d.Write("keys", []byte("first"))
	if err := os.Symlink("/dev/full", d.Path("keys.new")); err != nil {
		t.Fatal(err)
	}
	writeErr := d.Write("keys", []byte("second"))
	if text, err := d.Read("keys"); writeErr == nil || err != nil || string(text) != "first" {
		t.Errorf("writing gives %v, and reading %q, %v", writeErr, text, err)
	}
}

func TestWriteReplacesNoFileThatAppearedAfterTheStart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	os.WriteFile(path, nil, 0o600) // a file where the directory should be
	d := mustOpen(t, path, cluster("kvca"))
	os.Remove(path)
	os.Mkdir(path, 0o700)
	os.WriteFile(d.Path("keys"), []byte("unread"), 0o600)
	writeErr := d.Write("keys", []byte("empty"))
	if text, _ := d.Read("keys"); writeErr == nil || string(text) != "unread" {
		t.Errorf("writing gives %v, and leaves %q", writeErr, text)
	}
}

func TestTwoNodesCannotShareADirectory(t *testing.T) {
	path := t.TempDir()
	first := mustOpen(t, path, cluster("kvca"))
	if _, err := Open(path, cluster("kvca")); !errors.Is(err, ErrInUse) {
		t.Errorf("beside the first node: %v", err)
	}
	first.Close()
	mustOpen(t, path, cluster("kvca"))
}

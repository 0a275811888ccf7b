package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// debRoot is an empty system that dpkg installs into, without a terminal.
type debRoot struct {
	*testing.T
	dir string
}

func newDebRoot(t *testing.T) debRoot {
	if _, err := exec.LookPath("dpkg"); err != nil {
		t.Skip("there is no dpkg here")
	}
	r := debRoot{t, t.TempDir()}
	write(t, filepath.Join(r.dir, "var/lib/dpkg/status"), "")
	write(t, filepath.Join(r.dir, "bin/getent"), "#!/bin/sh\n") // the user exists, so none is added to this machine
	if err := os.Chmod(filepath.Join(r.dir, "bin/getent"), 0o755); err != nil {
		t.Fatal(err)
	}
	return r
}

func (r debRoot) dpkg(args ...string) {
	r.Helper()
	flags := []string{"--root", r.dir, "--log", filepath.Join(r.dir, "log"), "--force-script-chrootless,not-root,depends,bad-path"}
	cmd := exec.CommandContext(r.Context(), "dpkg", append(flags, args...)...)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Join(r.dir, "bin")+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		r.Fatalf("dpkg %v: %v\n%s", args, err, out)
	}
}

// install installs a package with these settings.
func (r debRoot) install(version, settings string) {
	r.Helper()
	dir := r.TempDir()
	write(r.T, filepath.Join(dir, "settings"), settings)
	d := &debPackage{
		version: version, arch: "all", date: time.Unix(1790000000, 0),
		files:   []packedFile{exampleSettings(filepath.Join(dir, "settings")), rotationRule("../..")},
		scripts: debScripts("../.."),
	}
	if err := d.write(filepath.Join(dir, "kvca.deb")); err != nil {
		r.Fatal(err)
	}
	r.dpkg("--install", filepath.Join(dir, "kvca.deb"))
}

func TestUnattendedUpgradeKeepsEditedSettings(t *testing.T) {
	r := newDebRoot(t)
	file := filepath.Join(r.dir, "etc/kvca/kvca.yaml")
	want := func(settings string) {
		t.Helper()
		if got, _ := os.ReadFile(file); string(got) != settings {
			t.Errorf("the settings are %q, want %q", got, settings)
		}
	}
	r.install("1.0", "# first\n")
	want("# first\n")
	write(t, file, "edited: true\n")
	r.install("2.0", "# second\n")
	r.install("3.0", "# third\n")
	r.dpkg("--remove", "kvca")
	want("edited: true\n")
	r.dpkg("--purge", "kvca")
	want("")
}

func TestPackageRotatesTheAccessLogUnlessTheAdministratorDoes(t *testing.T) {
	packaged, err := os.ReadFile("../kvca.logrotate")
	if err != nil {
		t.Fatal(err)
	}
	const own = "/var/log/kvca/*.log {\n}\n"
	for _, c := range []struct{ file, text, want string }{
		{"logrotate.d/nginx", "/var/log/nginx/*.log {\n}\n", string(packaged)},
		{"logrotate.d/kvca", own, own},
		{"logrotate.d/kvca", "", ""},
		{"logrotate.d/gateways", own, ""},
		{"logrotate.conf", own, ""},
	} {
		r := newDebRoot(t)
		write(t, filepath.Join(r.dir, "etc", c.file), c.text)
		r.install("1.0", "")
		rule := filepath.Join(r.dir, "etc/logrotate.d/kvca")
		if got, _ := os.ReadFile(rule); string(got) != c.want {
			t.Errorf("beside %s with %q, the rule is %q, want %q", c.file, c.text, got, c.want)
		}
		r.dpkg("--purge", "kvca")
		if _, err := os.Stat(rule); err == nil {
			t.Errorf("beside %s, a purge leaves the rule", c.file)
		}
	}
}

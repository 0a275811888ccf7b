package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// debControl is what a package says of itself, with its version and architecture.
const debControl = `Package: kvca
Version: %s
Section: net
Priority: optional
Architecture: %s
Maintainer: KVCA maintainers <kvca@packages.invalid>
Depends: adduser
Recommends: ca-certificates
Description: LLM gateway that routes by KV cache
 In front of a fleet of inference servers (vLLM, SGLang, TGI, llama.cpp) it
 sends each request to the server that most likely still holds the KV cache of
 its prompt. Several nodes route as one, without an external store.`

// pack makes a Debian package.
func (r *release) pack(p platform) error {
	stage := filepath.Dir(r.program(p))
	if err := r.stage(stage); err != nil {
		return err
	}
	version := r.debVersion()
	scripts, err := readScripts(r.root)
	if err != nil {
		return err
	}
	d := &debPackage{control: fmt.Sprintf(debControl, version, p.arch), scripts: scripts, date: r.date}
	add := func(name, from string, mode int64) {
		d.files = append(d.files, packedFile{name: name, from: from, mode: mode})
	}
	add("usr/bin/kvca", filepath.Join(stage, "kvca"), 0o755)
	for name, from := range map[string]string{
		"usr/lib/systemd/system/kvca.service":           "kvca.service",
		"usr/share/bash-completion/completions/kvca":    "kvca.bash",
		"usr/share/zsh/vendor-completions/_kvca":        "_kvca",
		"usr/share/fish/vendor_completions.d/kvca.fish": "kvca.fish",
		"usr/share/man/man1/kvca.1.gz":                  "kvca.1.gz",
		"usr/share/doc/kvca/copyright":                  "copyright",
		"usr/share/doc/kvca/changelog.gz":               "changelog.gz",
		"usr/share/doc/kvca/README.md.gz":               "README.md.gz",
		"usr/share/doc/kvca/NOTICE.gz":                  "NOTICE.gz",
	} {
		add(name, filepath.Join(stage, from), 0o644)
	}
	d.files = append(d.files, exampleSettings(filepath.Join(r.root, "deploy/kvca.yaml")))
	manual, err := r.stageManual(stage)
	if err != nil {
		return err
	}
	d.files = append(d.files, manual...)
	return d.write(filepath.Join(r.out, fmt.Sprintf("kvca_%s_%s.deb", version, p.arch)))
}

// exampleSettings is the file that postinst copies to /etc/kvca at a first installation. As a conffile, each change
// of it would make dpkg ask everybody who has edited theirs, and fail without a terminal.
func exampleSettings(from string) packedFile {
	return packedFile{name: "usr/share/kvca/kvca.yaml", from: from, mode: 0o644}
}

// readScripts returns the scripts that dpkg runs, by their names.
func readScripts(root string) (map[string]string, error) {
	scripts := make(map[string]string)
	for _, script := range []string{"postinst", "prerm", "postrm"} {
		text, err := os.ReadFile(filepath.Join(root, "deploy/debian", script))
		if err != nil {
			return nil, err
		}
		scripts[script] = string(text)
	}
	return scripts, nil
}

// debVersion is the version as Debian orders them: one that does not begin with a
// digit, as a bare commit, is older than any that was released.
func (r *release) debVersion() string {
	v := strings.TrimPrefix(r.version, "v")
	if v == "" || v[0] < '0' || v[0] > '9' || !strings.Contains(v, ".") {
		return "0~" + r.date.Format("20060102.150405") + "." + strings.ReplaceAll(v, "-", ".")
	}
	// Debian takes what is behind a hyphen for its own revision.
	return strings.ReplaceAll(v, "-", "+")
}

// stage lays out what a package has beside the program.
func (r *release) stage(dir string) error {
	for _, s := range shells {
		if err := copyFile(filepath.Join(r.work, s.file), filepath.Join(dir, s.file)); err != nil {
			return err
		}
	}
	if err := compress(filepath.Join(r.work, manualFile), filepath.Join(dir, manualFile+".gz")); err != nil {
		return err
	}
	if err := r.relink("README.md", dir); err != nil {
		return err
	}
	if err := compress(filepath.Join(dir, "README.md"), filepath.Join(dir, "README.md.gz")); err != nil {
		return err
	}
	if err := compress(filepath.Join(r.work, noticeFile), filepath.Join(dir, "NOTICE.gz")); err != nil {
		return err
	}
	if err := compress(filepath.Join(r.root, "CHANGELOG.md"), filepath.Join(dir, "changelog.gz")); err != nil {
		return err
	}
	if err := r.copyright(filepath.Join(dir, "copyright")); err != nil {
		return err
	}
	return r.unit(filepath.Join(dir, "kvca.service"))
}

// unit writes the service as a package has it: the program is where packages put
// programs, and it runs as the package's user, who can own secrets.
func (r *release) unit(to string) error {
	text, err := os.ReadFile(filepath.Join(r.root, "deploy", "kvca.service"))
	if err != nil {
		return err
	}
	out := string(text)
	for _, change := range [][2]string{
		{"/usr/local/bin/kvca", "/usr/bin/kvca"},
		{"\nDynamicUser=yes\n", "\nUser=kvca\nGroup=kvca\nRemoveIPC=yes\n"},
		{"# KVCA as a service. Put the program into /usr/local/bin, the settings into\n# /etc/kvca/kvca.yaml", "# KVCA as a service. The settings are in /etc/kvca/kvca.yaml"},
	} {
		if !strings.Contains(string(text), change[0]) {
			return fmt.Errorf("kvca.service lacks %q: want it, or another change for the package", change[0])
		}
		out = strings.ReplaceAll(out, change[0], change[1])
	}
	return os.WriteFile(to, []byte(out), 0o644)
}

// copyright writes the package's file of that name.
func (r *release) copyright(to string) error {
	return os.WriteFile(to, []byte(`Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: kvca
Comment: The program is linked with libraries under licences of their own, all of
 which are in NOTICE.gz beside this file.

Files: *
Copyright: the KVCA authors
License: Apache-2.0
 On Debian systems the full text of the Apache License 2.0 is in
 /usr/share/common-licenses/Apache-2.0.
`), 0o644)
}

func copyFile(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o644)
}

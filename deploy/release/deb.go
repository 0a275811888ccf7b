package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
)

// debDescription is the package's summary, and its longer text.
const debDescription = `LLM gateway that routes by KV cache
In front of a fleet of inference servers (vLLM, SGLang, TGI, llama.cpp) it
sends each request to the server that most likely still holds the KV cache of
its prompt. Several nodes route as one, without an external store.`

// pack makes a Debian package. It first lays its files out in a folder, the stage.
func (r *release) pack(p platform) error {
	stage := filepath.Dir(r.program(p))
	if err := r.stage(stage); err != nil {
		return err
	}
	version := r.debVersion()
	d := &debPackage{version: version, arch: p.arch, scripts: debScripts(r.root), date: r.date}
	add := func(name, from string, mode fs.FileMode) {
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
	d.files = append(d.files, exampleSettings(filepath.Join(r.root, "deploy/kvca.yaml")), rotationRule(r.root))
	documents, err := r.stageDocuments(stage)
	if err != nil {
		return err
	}
	d.files = append(d.files, documents...)
	return d.write(filepath.Join(r.out, fmt.Sprintf("kvca_%s_%s.deb", version, p.arch)))
}

// exampleSettings is the file that postinst copies to /etc/kvca at a first installation. As a conffile, each change
// of it would make dpkg ask everybody who has edited theirs, and fail without a terminal.
func exampleSettings(from string) packedFile {
	return packedFile{name: "usr/share/kvca/kvca.yaml", from: from, mode: 0o644}
}

// rotationRule is the file that postinst copies to /etc/logrotate.d, unless the administrator has a rule for the access log.
func rotationRule(root string) packedFile {
	return packedFile{name: "usr/share/kvca/kvca.logrotate", from: filepath.Join(root, "deploy/kvca.logrotate"), mode: 0o644}
}

// debScripts returns the scripts that dpkg runs.
func debScripts(root string) nfpm.Scripts {
	script := func(name string) string { return filepath.Join(root, "deploy/debian", name) }
	return nfpm.Scripts{PostInstall: script("postinst"), PreRemove: script("prerm"), PostRemove: script("postrm")}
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
	if err := compress(filepath.Join(r.work, manPageFile), filepath.Join(dir, manPageFile+".gz")); err != nil {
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

const debDocs = "usr/share/doc/kvca/"

// relativeLink matches the start of a Markdown link to a file: the steps up, then the rest of the path.
var relativeLink = regexp.MustCompile(`\]\(((?:\.\./)*)([^):#\s]+)[)#]`)

// debDocument returns where a file of the repository is below debDocs.
func debDocument(name string) string {
	switch name {
	case "CHANGELOG.md":
		return "changelog.gz"
	case "README.md":
		return "README.md.gz"
	case "LICENSE":
		return "copyright"
	}
	if example, is := strings.CutPrefix(name, "deploy/"); is {
		return "examples/" + example
	}
	return name
}

// stageDocuments returns the package's documents. It copies the Markdown pages below stage with their links adjusted, and takes the other
// files straight from the repository.
func (r *release) stageDocuments(stage string) ([]packedFile, error) {
	names, err := r.documents()
	if err != nil {
		return nil, err
	}
	var packed []packedFile
	for _, name := range names {
		folder := r.root
		if path.Ext(name) == ".md" {
			folder = stage
			if err := r.relink(name, stage); err != nil {
				return nil, err
			}
		}
		packed = append(packed, packedFile{name: debDocs + debDocument(name), from: filepath.Join(folder, name), mode: 0o644})
	}
	return packed, nil
}

// relink copies a page below stage, with links to where the package has their targets.
func (r *release) relink(name, stage string) error {
	page, err := os.ReadFile(filepath.Join(r.root, name))
	if err != nil {
		return err
	}
	text := relativeLink.ReplaceAllStringFunc(string(page), func(link string) string {
		parts := relativeLink.FindStringSubmatch(link)
		if path.Join(path.Dir(name), parts[1]) != "." {
			return link // only files and folders at the root have other names
		}
		return strings.Replace(link, parts[2], debDocument(parts[2]), 1)
	})
	to := filepath.Join(stage, name)
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, []byte(text), 0o644)
}

// debPackage is what differs between KVCA's Debian packages.
type debPackage struct {
	version, arch string
	scripts       nfpm.Scripts
	files         []packedFile
	date          time.Time // of everything in it
}

// packedFile is a file of a package.
type packedFile struct {
	name   string // where it is installed, from the root without a slash
	from   string
	mode   fs.FileMode
	config bool // dpkg leaves it as it is where an administrator has changed it
}

// write makes the package. The same content gives the same bytes.
func (d *debPackage) write(name string) error {
	info := &nfpm.Info{
		Name: "kvca", Version: d.version, VersionSchema: "none", Arch: d.arch, Section: "net", Priority: "optional",
		Maintainer: "KVCA maintainers <kvca@packages.invalid>", Description: debDescription, MTime: d.date,
		Overridables: nfpm.Overridables{Depends: []string{"adduser"}, Recommends: []string{"ca-certificates", "logrotate"}, Scripts: d.scripts},
	}
	for _, f := range d.files {
		content := &files.Content{Source: f.from, Destination: "/" + f.name, FileInfo: &files.ContentFileInfo{Mode: f.mode, MTime: d.date}}
		if f.config {
			content.Type = files.TypeConfig
		}
		info.Contents = append(info.Contents, content)
	}
	var packed bytes.Buffer
	if err := deb.Default.Package(nfpm.WithDefaults(info), &packed); err != nil {
		return fmt.Errorf("pack %s: %w", name, err)
	}
	return os.WriteFile(name, packed.Bytes(), 0o644)
}

// filesBelow are all files below a folder of the repository, by their paths from the
// repository's root.
func (r *release) filesBelow(folder string) (list []string, err error) {
	err = filepath.WalkDir(filepath.Join(r.root, folder), func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		relative, err := filepath.Rel(r.root, name)
		list = append(list, filepath.ToSlash(relative))
		return err
	})
	return list, err
}

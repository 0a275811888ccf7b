package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/md5"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file builds the Debian package. It first "stages" the package's files in a folder, and then packs that folder. A `release` is
// one run of make release.
//
// The package has two kinds of documentation: the man page kvca.1, and the "documents", which are the repository's Markdown pages and
// example files below /usr/share/doc/kvca.

// debControl is what a package says of itself, with its version and architecture.
const debControl = `Package: kvca
Version: %s
Section: net
Priority: optional
Architecture: %s
Maintainer: KVCA maintainers <kvca@packages.invalid>
Depends: adduser
Recommends: ca-certificates, logrotate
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
	var files []packedFile
	for _, name := range names {
		folder := r.root
		if path.Ext(name) == ".md" {
			folder = stage
			if err := r.relink(name, stage); err != nil {
				return nil, err
			}
		}
		files = append(files, packedFile{name: debDocs + debDocument(name), from: filepath.Join(folder, name), mode: 0o644})
	}
	return files, nil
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

// debPackage is a Debian package, as deb(5) has it: an ar archive of the format's version, an
// archive of what is said of the package, and one of its files.
type debPackage struct {
	control string            // all fields but Installed-Size, a line each
	scripts map[string]string // by the names that dpkg has for them
	files   []packedFile
	date    time.Time // of everything in it
}

// packedFile is a file of a package.
type packedFile struct {
	name   string // where it is installed, from the root without a slash
	from   string
	mode   int64
	config bool // dpkg leaves it as it is where an administrator has changed it
}

// write makes the package. The same content gives the same bytes.
func (d *debPackage) write(name string) error {
	data, facts, err := d.data()
	if err != nil {
		return err
	}
	for script, text := range d.scripts {
		facts[script] = text
	}
	facts["control"] = fmt.Sprintf("%s\nInstalled-Size: %s\n", strings.TrimSpace(d.control), facts["control"])
	control := newTarball(d.date)
	control.folder("./")
	for _, fact := range slices.Sorted(maps.Keys(facts)) {
		mode := int64(0o644)
		if d.scripts[fact] != "" {
			mode = 0o755
		}
		control.file("./"+fact, mode, []byte(facts[fact]))
	}
	packedControl, err := control.close()
	if err != nil {
		return err
	}
	var out bytes.Buffer
	out.WriteString("!<arch>\n")
	for _, part := range []struct {
		name    string
		content []byte
	}{{"debian-binary", []byte("2.0\n")}, {"control.tar.gz", packedControl}, {"data.tar.gz", data}} {
		fmt.Fprintf(&out, "%-16s%-12d%-6d%-6d%-8s%-10d`\n", part.name, d.date.Unix(), 0, 0, "100644", len(part.content))
		out.Write(part.content)
		if len(part.content)%2 == 1 {
			out.WriteByte('\n')
		}
	}
	return os.WriteFile(name, out.Bytes(), 0o644)
}

// data packs the files. facts are the texts of dpkg's control files by name: "md5sums" has the checksums, and "conffiles" the
// configuration files. "control" has only the installed size in KiB, from which write makes the whole file.
func (d *debPackage) data() (packed []byte, facts map[string]string, err error) {
	var sums, configs strings.Builder
	t, size, made := newTarball(d.date), 0, make(map[string]bool)
	slices.SortFunc(d.files, func(a, b packedFile) int { return strings.Compare(a.name, b.name) })
	for _, f := range d.files {
		content, err := os.ReadFile(f.from)
		if err != nil {
			return nil, nil, err
		}
		t.parents(f.name, made)
		t.file("./"+f.name, f.mode, content)
		size += (len(content) + 1023) / 1024
		if f.config {
			configs.WriteString("/" + f.name + "\n")
			continue
		}
		fmt.Fprintf(&sums, "%x  %s\n", md5.Sum(content), f.name)
	}
	packed, err = t.close()
	return packed, map[string]string{"md5sums": sums.String(), "conffiles": configs.String(), "control": fmt.Sprint(size)}, err
}

// tarball is a compressed archive of root's files, all of one time. The first error stays.
type tarball struct {
	date time.Time
	out  bytes.Buffer
	z    *gzip.Writer
	t    *tar.Writer
	err  error
}

func newTarball(date time.Time) *tarball {
	b := &tarball{date: date}
	b.z, b.err = gzip.NewWriterLevel(&b.out, gzip.BestCompression)
	b.t = tar.NewWriter(b.z)
	return b
}

func (b *tarball) add(h *tar.Header, content []byte) {
	h.ModTime, h.Uname, h.Gname, h.Format = b.date, "root", "root", tar.FormatGNU
	if b.err == nil {
		b.err = b.t.WriteHeader(h)
	}
	if b.err == nil {
		_, b.err = b.t.Write(content)
	}
}

func (b *tarball) file(name string, mode int64, content []byte) {
	b.add(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: int64(len(content))}, content)
}

func (b *tarball) folder(name string) {
	b.add(&tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: 0o755}, nil)
}

// parents adds the folders that a file is in, once each.
func (b *tarball) parents(name string, made map[string]bool) {
	var missing []string
	for dir := path.Dir(name); !made[dir]; dir = path.Dir(dir) {
		made[dir] = true
		missing = append(missing, dir)
	}
	for _, dir := range slices.Backward(missing) {
		b.folder("./" + strings.TrimPrefix(dir+"/", "./"))
	}
}

func (b *tarball) close() ([]byte, error) {
	for _, end := range []func() error{b.t.Close, b.z.Close} {
		if b.err == nil {
			b.err = end()
		}
	}
	return b.out.Bytes(), b.err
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

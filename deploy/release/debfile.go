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
	"slices"
	"strings"
	"time"
)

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

// data packs the files. facts are what dpkg is told of them: checksums, which are
// configuration, and under "control" their size in KiB.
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

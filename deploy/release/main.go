// Command release makes what is given to others: for each platform an archive and
// a list of what the program is made of, Debian packages, and the checksums of
// all. The same source and the same Go give the same bytes, wherever and whenever
// it is run: times come from the commit, owners and orders are fixed.
//
// make release runs it. It uses one tool beside Go, cyclonedx-gomod for bills of materials.
// make deb makes the Debian package for this machine alone, and needs none.
package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

func main() {
	var r release
	var epoch int64
	var debOnly bool
	flag.StringVar(&r.root, "root", ".", "the repository's root")
	flag.StringVar(&r.out, "out", "bin/release", "folder for the results; earlier ones are removed")
	flag.StringVar(&r.tools, "tools", ".tools", "folder of cyclonedx-gomod")
	flag.StringVar(&r.version, "version", "dev", "the version")
	flag.StringVar(&r.commit, "commit", "", "the commit")
	flag.BoolVar(&debOnly, "deb", false, "make the Debian package for this machine alone")
	flag.Int64Var(&epoch, "epoch", 0, "time of all files, in seconds since 1970")
	flag.Parse()
	r.date, r.platforms = time.Unix(epoch, 0).UTC(), platforms
	work := r.all
	if debOnly {
		r.platforms, work = []platform{{"linux", runtime.GOARCH, true}}, r.deb
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := r.run(ctx, work); err != nil {
		stop()
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// release is one run.
type release struct {
	root    string // of the repository
	out     string // where the results go
	work    string // removed at the end
	tools   string // where cyclonedx-gomod is
	version string
	commit  string // "" if unknown
	// platforms are those that something is made for.
	platforms []platform
	date      time.Time // of the commit: the time of all files
}

// platform is one that there is a program for.
type platform struct {
	os, arch string
	deb      bool // and a Debian package
}

var platforms = []platform{
	{"linux", "amd64", true},
	{"linux", "arm64", true},
	{"darwin", "arm64", false},
}

// run prepares the folders and does the work.
func (r *release) run(ctx context.Context, work func(context.Context) error) (err error) {
	for _, path := range []*string{&r.root, &r.out, &r.tools} {
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	if err := r.clear(); err != nil {
		return err
	}
	if r.work, err = os.MkdirTemp("", "kvca-release"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(r.work)) }()
	return work(ctx)
}

// clear makes the folder of results, without the results of an earlier run. What
// somebody else put there stays.
func (r *release) clear() error {
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, pattern := range []string{"kvca_*", sumsFile} {
		old, err := filepath.Glob(filepath.Join(r.out, pattern))
		if err != nil {
			return err
		}
		for _, name := range old {
			if err := os.Remove(name); err != nil {
				return err
			}
		}
	}
	return nil
}

// all makes everything, in order.
func (r *release) all(ctx context.Context) error {
	if err := r.prepare(ctx); err != nil {
		return err
	}
	for _, p := range r.platforms {
		if err := r.archive(p); err != nil {
			return fmt.Errorf("make archive for %s/%s: %w", p.os, p.arch, err)
		}
		if err := r.bill(ctx, p); err != nil {
			return fmt.Errorf("list materials for %s/%s: %w", p.os, p.arch, err)
		}
	}
	if err := r.packages(); err != nil {
		return err
	}
	return r.sums()
}

// deb makes packages only.
func (r *release) deb(ctx context.Context) error {
	if err := r.prepare(ctx); err != nil {
		return err
	}
	return r.packages()
}

// prepare makes the programs and what goes with them everywhere.
func (r *release) prepare(ctx context.Context) error {
	for _, p := range r.platforms {
		if err := r.build(ctx, p); err != nil {
			return fmt.Errorf("build for %s/%s: %w", p.os, p.arch, err)
		}
	}
	if err := r.completions(ctx); err != nil {
		return fmt.Errorf("make completions: %w", err)
	}
	if err := r.notice(ctx); err != nil {
		return fmt.Errorf("collect licences: %w", err)
	}
	return nil
}

func (r *release) packages() error {
	for _, p := range r.platforms {
		if !p.deb {
			continue
		}
		if err := r.pack(p); err != nil {
			return fmt.Errorf("make package for %s: %w", p.arch, err)
		}
	}
	return nil
}

// settled are variables of Go that would change a program if they were left as
// they are found.
var settled = []string{
	"CGO_ENABLED=0", "GOFLAGS=", "GOEXPERIMENT=", "GOAMD64=v1", "GOARM64=v8.0", "GOFIPS140=off", "GOWORK=off",
}

// command prepares a program that runs at the repository's root.
func (r *release) command(ctx context.Context, env []string, name string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, name, args...)
	c.Dir = r.root
	c.Env = append(append(os.Environ(), settled...), env...)
	c.Stderr = os.Stderr
	return c
}

// program is where the program for a platform is while the rest is made.
func (r *release) program(p platform) string {
	return filepath.Join(r.work, p.os+"_"+p.arch, "kvca")
}

// build makes the program for one platform. What the version control says is left
// out: an archive of the source has none, and has to give the same.
func (r *release) build(ctx context.Context, p platform) error {
	return r.goBuild(ctx, r.program(p), "GOOS="+p.os, "GOARCH="+p.arch)
}

func (r *release) goBuild(ctx context.Context, out string, env ...string) error {
	return r.command(ctx, env, "go", "build", "-trimpath", "-buildvcs=false",
		"-ldflags", "-s -w -buildid= -X main.version="+r.version+" -X main.commit="+r.commit+" -X main.epoch="+strconv.FormatInt(r.date.Unix(), 10), "-o", out, "./cmd/kvca").Run()
}

// shells are what completions are made for, and the files that shells look for.
var shells = []struct{ name, file string }{
	{"bash", "kvca.bash"}, {"zsh", "_kvca"}, {"fish", "kvca.fish"},
}

// manPageFile is the man page.
const manPageFile = "kvca.1"

// completions asks the program itself for completions and its man page.
func (r *release) completions(ctx context.Context) error {
	own, err := r.ownProgram(ctx)
	if err != nil {
		return err
	}
	manual, err := r.command(ctx, nil, own, "man").Output()
	if err != nil {
		return fmt.Errorf("the manual page: %w", err)
	}
	if err := os.WriteFile(filepath.Join(r.work, manPageFile), manual, 0o644); err != nil {
		return err
	}
	for _, s := range shells {
		script, err := r.command(ctx, nil, own, "completion", s.name).Output()
		if err != nil {
			return fmt.Errorf("for %s: %w", s.name, err)
		}
		if err := os.WriteFile(filepath.Join(r.work, s.file), script, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// ownProgram is one that runs on this machine.
func (r *release) ownProgram(ctx context.Context) (string, error) {
	for _, p := range r.platforms {
		if p.os == runtime.GOOS && p.arch == runtime.GOARCH {
			return r.program(p), nil
		}
	}
	own := filepath.Join(r.work, "kvca")
	return own, r.goBuild(ctx, own)
}

// lines are the lines that a command writes.
func lines(c *exec.Cmd) ([]string, error) {
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", strings.Join(c.Args, " "), err)
	}
	return strings.Split(string(bytes.TrimSpace(out)), "\n"), nil
}

// sumsFile has the checksums of all other results.
const sumsFile = "SHA256SUMS"

// member is one file of an archive.
type member struct {
	name string // in the archive
	from string
	mode int64
}

// members are an archive's files, in their order.
func (r *release) members(p platform) ([]member, error) {
	list := []member{{"kvca", r.program(p), 0o755}}
	for _, name := range []string{"LICENSE", "README.md", "CHANGELOG.md"} {
		list = append(list, member{name, filepath.Join(r.root, name), 0o644})
	}
	documents, err := r.documents()
	if err != nil {
		return nil, err
	}
	for _, name := range documents {
		list = append(list, member{name, filepath.Join(r.root, name), 0o644})
	}
	list = append(list, member{manPageFile, filepath.Join(r.work, manPageFile), 0o644}, member{noticeFile, filepath.Join(r.work, noticeFile), 0o644})
	for _, s := range shells {
		list = append(list, member{"completions/" + s.file, filepath.Join(r.work, s.file), 0o644})
	}
	if p.os == "linux" {
		for _, name := range []string{"kvca.service", "kvca.yaml"} {
			list = append(list, member{name, filepath.Join(r.root, "deploy", name), 0o644})
		}
	}
	return list, nil
}

// documents are what README links to, by their paths in the repository: its pages, the dashboard, the alerts, the manifests, the chart,
// the KEDA and Envoy examples, the measurements and the sources of the traces.
func (r *release) documents() (list []string, err error) {
	for _, folder := range []string{"docs", "deploy/grafana", "deploy/prometheus", "deploy/kubernetes", "deploy/helm", "deploy/keda", "deploy/envoy", "bench/lab/results", "bench/lab/versus/README.md", "bench/sim/trace/testdata/README.md"} {
		found, err := r.filesBelow(folder)
		if err != nil {
			return nil, err
		}
		list = append(list, found...)
	}
	return slices.DeleteFunc(list, func(name string) bool { return strings.HasSuffix(name, "_test.yaml") }), nil
}

// result is the path of something that is given to others.
func (r *release) result(p platform, ending string) string {
	return filepath.Join(r.out, fmt.Sprintf("kvca_%s_%s_%s%s", r.version, p.os, p.arch, ending))
}

// archive packs the program and what belongs to it.
func (r *release) archive(p platform) error {
	var packed bytes.Buffer
	z, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	if err != nil {
		return err
	}
	t := tar.NewWriter(z)
	folder := fmt.Sprintf("kvca_%s_%s_%s/", r.version, p.os, p.arch)
	members, err := r.members(p)
	if err != nil {
		return err
	}
	for _, m := range members {
		content, err := os.ReadFile(m.from)
		if err != nil {
			return err
		}
		header := &tar.Header{
			Typeflag: tar.TypeReg, Name: folder + m.name, Size: int64(len(content)), Mode: m.mode, ModTime: r.date,
			Uname: "root", Gname: "root", Format: tar.FormatUSTAR,
		}
		if err := t.WriteHeader(header); err != nil {
			return err
		}
		if _, err := t.Write(content); err != nil {
			return err
		}
	}
	if err := errors.Join(t.Close(), z.Close()); err != nil {
		return err
	}
	return os.WriteFile(r.result(p, ".tar.gz"), packed.Bytes(), 0o644)
}

// compress writes a file's gzip, without a name or a time in it.
func compress(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	var packed bytes.Buffer
	z, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	if err != nil {
		return err
	}
	if _, err := z.Write(content); err != nil {
		return err
	}
	if err := z.Close(); err != nil {
		return err
	}
	return os.WriteFile(to, packed.Bytes(), 0o644)
}

// sums writes the checksums of all results, as sha256sum -c reads them.
func (r *release) sums() error {
	results, err := filepath.Glob(filepath.Join(r.out, "kvca_*"))
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, name := range results {
		sum, err := checksum(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%x  %s\n", sum, filepath.Base(name))
	}
	return os.WriteFile(filepath.Join(r.out, sumsFile), []byte(text.String()), 0o644)
}

func checksum(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return nil, err
	}
	return h.Sum(nil), nil
}

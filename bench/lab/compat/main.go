// Command compat checks that this version keeps the interface of a release: its subcommands, flags,
// environment variables, routes and metrics. It reads them from the two programs and their
// source trees. make mixed runs it.
//
// The exit status is 1 if anything of the release is gone or incompatible, or could not be read.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// timeLimit bounds the whole check.
const timeLimit = 5 * time.Minute

// version is a program and the source tree that it was built from.
type version struct {
	program string
	tree    string
}

// names is a set of things that a version offers, each as a line of the report would name it.
type names map[string]bool

func main() {
	var release, current version
	flag.StringVar(&release.program, "release", "", "path of the release's program")
	flag.StringVar(&release.tree, "release-tree", "", "folder with the release's source")
	flag.StringVar(&current.program, "current", "bin/kvca", "path of this version's program")
	flag.StringVar(&current.tree, "current-tree", ".", "folder with this version's source")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := check(ctx, release, current)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		os.Exit(1)
	}
}

// check prints one result for each kind of name, and returns all that failed.
func check(ctx context.Context, release, current version) error {
	if release.program == "" || release.tree == "" {
		return errors.New("want -release and -release-tree")
	}
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	paths, err := findPaths(release.tree)
	if err != nil {
		return err
	}
	before, err := readInterface(ctx, release, paths)
	if err != nil {
		return fmt.Errorf("read the release's interface: %w", err)
	}
	after, err := readInterface(ctx, current, paths)
	if err != nil {
		return fmt.Errorf("read this version's interface: %w", err)
	}
	var failures []error
	for _, kind := range slices.Sorted(maps.Keys(before)) {
		failures = append(failures, compare(os.Stdout, kind, before[kind], after[kind]))
	}
	return errors.Join(failures...)
}

// readInterface returns a version's names by their kind. Its routes are the paths that it serves.
func readInterface(ctx context.Context, v version, paths []string) (map[string]names, error) {
	cli := commandLine{commands: names{}, flags: names{}, variables: names{}}
	if err := cli.read(ctx, v.program, nil); err != nil {
		return nil, err
	}
	n, err := startNode(ctx, v.program)
	if err != nil {
		return nil, err
	}
	defer n.stop()
	clientRoutes, errClient := probeRoutes(ctx, n.clientURL, paths)
	adminRoutes, errAdmin := probeRoutes(ctx, n.adminURL, paths)
	scraped, errScrape := scrapeMetrics(ctx, n.adminURL)
	declared, errDeclared := declaredMetrics(v.tree)
	return map[string]names{
		"subcommands":                 cli.commands,
		"flags":                       cli.flags,
		"environment variables":       cli.variables,
		"routes of the client API":    clientRoutes,
		"routes of the admin API":     adminRoutes,
		"scraped metrics and types":   scraped,
		"declared metrics and labels": declared,
	}, errors.Join(errClient, errAdmin, errScrape, errDeclared)
}

// compare prints the names that are gone, and fails if there are any. It also fails if the release
// has none, since the reader of that kind must then be broken.
func compare(w io.Writer, kind string, before, after names) error {
	if len(before) == 0 {
		return fmt.Errorf("found no %s in the release", kind)
	}
	var gone []string
	for name := range before {
		if !after[name] {
			gone = append(gone, name)
		}
	}
	if len(gone) == 0 {
		fmt.Fprintf(w, "ok      %s: all %d kept\n", kind, len(before))
		return nil
	}
	slices.Sort(gone)
	fmt.Fprintf(w, "BROKEN  %s: %d of %d gone\n", kind, len(gone), len(before))
	for _, name := range gone {
		fmt.Fprintf(w, "          %s\n", name)
	}
	return fmt.Errorf("%s of the release are gone", kind)
}

package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"
)

// latestRelease is the newest release in CHANGELOG.md, which this source contains. The commit that
// raises it is the release, so that a build of a release reports its own number. The Makefile reads
// this line.
const latestRelease = "0.14.0"

// The linker sets the version, the commit and its Unix time. The latter two default to Go's build
// info.
var version, commit, epoch string

// build is what this program was made from.
type build struct{ Version, Commit, Date, Go string }

func buildInfo() build {
	known := make(map[string]string)
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			known[s.Key] = s.Value
		}
	}
	if known["vcs.revision"] != "" && known["vcs.modified"] == "true" {
		known["vcs.revision"] += "-dirty"
	}
	date := cmp.Or(known["vcs.time"], "unknown")
	if seconds, err := strconv.ParseInt(epoch, 10, 64); err == nil && seconds > 0 {
		date = time.Unix(seconds, 0).UTC().Format(time.RFC3339)
	}
	return build{cmp.Or(version, latestRelease+"+dev"), cmp.Or(commit, known["vcs.revision"], "unknown"), date, runtime.Version()}
}

func versionCommand() *cli.Command {
	return &cli.Command{Name: "version", Usage: "print the version, commit and date", Action: printVersion}
}

func printVersion(c *cli.Context) error {
	b := buildInfo()
	_, err := fmt.Fprintf(c.App.Writer, "kvca %s\ncommit %s\n%s %s/%s\ndate %s\n", b.Version, b.Commit, b.Go, runtime.GOOS, runtime.GOARCH, b.Date)
	return err
}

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

// The linker sets the version, the commit and its Unix time. The defaults come from Go's build
// info.
var version, commit, epoch string

// build is what this program was made from.
type build struct{ Version, Commit, Date, Go string }

func buildInfo() build {
	b := build{Version: version, Commit: commit, Go: runtime.Version()}
	if seconds, err := strconv.ParseInt(epoch, 10, 64); err == nil && seconds > 0 {
		b.Date = time.Unix(seconds, 0).UTC().Format(time.RFC3339)
	}
	info, ok := debug.ReadBuildInfo()
	if ok {
		for _, s := range info.Settings {
			switch {
			case s.Key == "vcs.revision" && commit == "":
				b.Commit = s.Value + b.dirty(info)
			case s.Key == "vcs.time" && b.Date == "":
				b.Date = s.Value
			}
		}
		if v := info.Main.Version; b.Version == "" && v != "" && v != "(devel)" {
			b.Version = v
		}
	}
	if b.Version == "" {
		b.Version = "dev"
	}
	b.Commit, b.Date = cmp.Or(b.Commit, "unknown"), cmp.Or(b.Date, "unknown")
	return b
}

// dirty returns "-dirty" for a build with uncommitted changes.
func (build) dirty(info *debug.BuildInfo) string {
	for _, s := range info.Settings {
		if s.Key == "vcs.modified" && s.Value == "true" {
			return "-dirty"
		}
	}
	return ""
}

func versionCommand() *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "print the version, commit and date",
		Action: func(c *cli.Context) error {
			if err := noArguments(c); err != nil {
				return err
			}
			return printVersion(c)
		},
	}
}

func printVersion(c *cli.Context) error {
	b := buildInfo()
	_, err := fmt.Fprintf(c.App.Writer, "kvca %s\ncommit %s\n%s %s/%s\ndate %s\n", b.Version, b.Commit, b.Go, runtime.GOOS, runtime.GOARCH, b.Date)
	return err
}

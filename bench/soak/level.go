package soak

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"kvca/bench/testbed"
)

// Level is what a node uses.
type Level struct {
	RSS                     int64
	Goroutines, Descriptors int
}

// LevelOf measures a node. The query itself briefly costs the node goroutines and descriptors.
func LevelOf(ctx context.Context, n *testbed.Node) (l Level, err error) {
	use, err := testbed.UsageOf(n.PID)
	if err != nil {
		return l, fmt.Errorf("look at %s: %w", n.Place.Name, err)
	}
	l.RSS = use.RSS
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID))
	if err != nil {
		return l, fmt.Errorf("look at %s: %w", n.Place.Name, err)
	}
	l.Descriptors = len(open)
	l.Goroutines, _, err = n.Goroutines(ctx)
	return l, err
}

// Levels looks at several nodes.
func Levels(ctx context.Context, list []*testbed.Node) ([]Level, error) {
	all := make([]Level, len(list))
	for i, n := range list {
		var err error
		if all[i], err = LevelOf(ctx, n); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// leakTolerance is the tolerated growth in goroutines and descriptors, for a probe or scrape in flight.
const leakTolerance = 12

// quietTime is how long idle connections may take to close.
const quietTime = 30 * time.Second

// Settle waits until each node uses no more goroutines and descriptors than it did,
// and returns what it uses then.
func Settle(ctx context.Context, list []*testbed.Node, before []Level) (after []Level, err error) {
	_, err = testbed.Await(ctx, quietTime, func(ctx context.Context) error {
		if after, err = Levels(ctx, list); err != nil {
			return err
		}
		var faults []error
		for i, l := range after {
			if l.Goroutines > before[i].Goroutines+leakTolerance || l.Descriptors > before[i].Descriptors+leakTolerance {
				faults = append(faults, fmt.Errorf("%s has %d goroutines and %d descriptors, had %d and %d",
					list[i].Place.Name, l.Goroutines, l.Descriptors, before[i].Goroutines, before[i].Descriptors))
			}
		}
		return errors.Join(faults...)
	})
	return after, err
}

// crash is what the Go runtime and the gateway write where something is wrong inside.
var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |goroutine \d+ \[|WARNING: DATA RACE|unexpected fault).*|.*(?:msg=panic|internal_error|"panic).*`)

// Crashes returns the log lines in a folder that show a panic, a race or an internal error.
func Crashes(dir string) ([]string, error) {
	logs, err := filepath.Glob(filepath.Join(dir, "node-*.log"))
	if err != nil {
		return nil, err
	}
	var found []string
	for _, path := range logs {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read log: %w", err)
		}
		for _, line := range crash.FindAllString(string(text), 10) {
			found = append(found, filepath.Base(path)+": "+line)
		}
	}
	return found, nil
}

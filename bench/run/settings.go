package main

import (
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
)

// settings are the flags that the subcommands have in common.
type settings struct {
	flags     *flag.FlagSet
	command   string
	kvca      string
	kvcaFlags string
	gateways  string
	bench     string
	out       string
	seed      uint64
}

func newSettings(name, gateways string) *settings {
	s := &settings{flags: flag.NewFlagSet(name, flag.ContinueOnError)}
	s.flags.StringVar(&s.kvca, "kvca", "bin/kvca", "path of kvca")
	s.flags.StringVar(&s.kvcaFlags, "kvca-flags", "", "further flags of kvca serve, with spaces between them")
	if gateways != "" {
		s.flags.StringVar(&s.gateways, "gateways", gateways, "gateways to measure, with commas between them; all for all")
	}
	s.flags.StringVar(&s.bench, "dir", "bench", "folder that has the results and the environments of peers")
	s.flags.StringVar(&s.out, "out", "", "file below results that the report is also written to")
	s.flags.Uint64Var(&s.seed, "seed", 1, "seed of texts and moments")
	return s
}

func (s *settings) parse(args []string) error {
	s.command = strings.Join(append([]string{"go run ./bench/run", s.flags.Name()}, args...), " ")
	return s.flags.Parse(args)
}

// absolute is the path from the root, since children may change their folder.
func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// parseNodeCounts reads a list of numbers with commas between them.
func parseNodeCounts(list string) ([]int, error) {
	var ns []int
	for field := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(field)
		if err != nil || n < 1 || n > 32 {
			return nil, fmt.Errorf("%q is no number of nodes, want 1 to 32", field)
		}
		ns = append(ns, n)
	}
	return ns, nil
}

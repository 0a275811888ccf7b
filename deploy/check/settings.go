package check

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	apps "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"
)

// otherFlags are flags of kvca that are no settings; the last two are for
// kvca status.
var otherFlags = []string{"--config", "--env", "--token-file", "--ca-file"}

var flagRow = regexp.MustCompile("(?m)^\\| `(--[a-z0-9-]+)[^`]*` \\|")

// Flags reads the table of flags, as `| `--name VALUE` | default | what it does |`.
func Flags(table string) ([]string, error) {
	text, err := os.ReadFile(table)
	if err != nil {
		return nil, err
	}
	var flags []string
	for _, row := range flagRow.FindAllStringSubmatch(string(text), -1) {
		flags = append(flags, row[1])
	}
	if len(flags) < 40 {
		return nil, fmt.Errorf("%s has %d flags: want the whole table", table, len(flags))
	}
	return flags, nil
}

var metricRow = regexp.MustCompile("(?m)^\\| `(kvca_[a-z0-9_]+)` \\|")

// Metrics reads the manual's table of metrics.
func Metrics(table string) ([]string, error) {
	text, err := os.ReadFile(table)
	if err != nil {
		return nil, err
	}
	var metrics []string
	for _, row := range metricRow.FindAllStringSubmatch(string(text), -1) {
		metrics = append(metrics, row[1])
	}
	return metrics, nil
}

// OfKey is the flag that a key of a file stands for.
func OfKey(key string) string { return "--" + strings.ReplaceAll(key, "_", "-") }

// OfVariable is the flag that a variable stands for, empty for one that is not
// about kvca's settings.
func OfVariable(name string) string {
	rest, ok := strings.CutPrefix(name, "KVCA_")
	if !ok {
		return ""
	}
	return OfKey(strings.ToLower(rest))
}

// Keys are the keys of a file of settings.
func Keys(text []byte) ([]string, error) {
	var file map[string]any
	if err := yaml.UnmarshalStrict(text, &file); err != nil {
		return nil, err
	}
	var keys []string
	for key := range file {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys, nil
}

// OfArguments are the flags among a program's arguments.
func OfArguments(args []string) []string {
	var flags []string
	for _, a := range args {
		if name, _, _ := strings.Cut(a, "="); strings.HasPrefix(name, "--") && len(name) > 2 {
			flags = append(flags, name)
		}
	}
	return flags
}

// Used are the flags that a set's pods are given, in whatever way.
func (s *Set) Used() ([]string, error) {
	var used []string
	for _, w := range All[*apps.StatefulSet](s) {
		for _, c := range w.Spec.Template.Spec.Containers {
			used = append(used, OfArguments(c.Args)...)
			for _, e := range c.Env {
				if flag := OfVariable(e.Name); flag != "" {
					used = append(used, flag)
				}
			}
		}
	}
	for owner, file := range s.settingsFiles() {
		keys, err := Keys([]byte(file))
		if err != nil {
			return nil, fmt.Errorf("%s: kvca.yaml: %w", owner, err)
		}
		for _, key := range keys {
			used = append(used, OfKey(key))
		}
	}
	return used, nil
}

// Unknown are the used flags that kvca does not have.
func Unknown(used, known []string) []string {
	var unknown []string
	for _, flag := range used {
		if !slices.Contains(known, flag) && !slices.Contains(otherFlags, flag) {
			unknown = append(unknown, flag)
		}
	}
	return unknown
}

var imageVariable = regexp.MustCompile(`KVCA_[A-Z_]+`)

// Overruled returns a fault for each key of the settings that does nothing, since the pod or the image has a variable for it. recipe is
// the path of the image's Containerfile.
func (s *Set) Overruled(recipe string) (faults []string, err error) {
	text, err := os.ReadFile(recipe)
	if err != nil {
		return nil, err
	}
	var variables []string
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "ENV ") {
			variables = append(variables, imageVariable.FindAllString(line, -1)...)
		}
	}
	for _, w := range All[*apps.StatefulSet](s) {
		for _, e := range w.Spec.Template.Spec.Containers[0].Env {
			variables = append(variables, e.Name)
		}
	}
	for owner, file := range s.settingsFiles() {
		keys, err := Keys([]byte(file))
		if err != nil {
			return nil, fmt.Errorf("%s: kvca.yaml: %w", owner, err)
		}
		for _, key := range keys {
			if slices.ContainsFunc(variables, func(v string) bool { return OfVariable(v) == OfKey(key) }) {
				faults = append(faults, fmt.Sprintf("%s: %s does nothing, a variable wins over it", owner, key))
			}
		}
	}
	return faults, nil
}

// What docs/install.md says of sizing, beside what settings bound: the program itself, tokens that are
// remembered, and the working copies of one body that may exceed the body budget.
const (
	programBytes = 25 << 20
	tokensBytes  = 64 << 20
	copiesBytes  = 64 << 20
)

// afterDrain is what a node takes at most once its requests have ended or were cut.
const afterDrain = 10 * time.Second

// sizing is what of the settings has to fit the pod.
type sizing struct {
	MaxIndexBytes   string `json:"max_index_bytes"`
	MaxKVIndexBytes string `json:"max_kv_index_bytes"`
	BodyBudget      string `json:"body_budget"`
	DrainDelay      string `json:"drain_delay"`
	DrainTimeout    string `json:"drain_timeout"`
}

// Fit checks the pods' memory and time to end against their settings.
func (s *Set) Fit() (faults []string, err error) {
	for _, w := range All[*apps.StatefulSet](s) {
		for _, file := range s.settingsFiles() {
			var settings sizing
			if err := yaml.Unmarshal([]byte(file), &settings); err != nil {
				return nil, err
			}
			more, err := fit(w, settings)
			if err != nil {
				return nil, fmt.Errorf("StatefulSet %s: %w", w.Name, err)
			}
			faults = append(faults, more...)
		}
	}
	return faults, nil
}

func fit(w *apps.StatefulSet, s sizing) (faults []string, err error) {
	needed := int64(programBytes + tokensBytes + copiesBytes)
	for _, text := range []string{s.MaxIndexBytes, s.MaxKVIndexBytes, s.BodyBudget} {
		n, err := bytes(text)
		if err != nil {
			return nil, err
		}
		needed += n
	}
	pod := &w.Spec.Template.Spec
	limit := pod.Containers[0].Resources.Limits.Memory().Value()
	for _, e := range pod.Containers[0].Env {
		if e.Name != "GOMEMLIMIT" {
			continue
		}
		goal, err := bytes(e.Value)
		if err != nil {
			return nil, err
		}
		if goal != limit/10*9 {
			faults = append(faults, fmt.Sprintf("GOMEMLIMIT is %d: want nine tenths of the limit, %d", goal, limit/10*9))
		}
	}
	if goal := limit / 10 * 9; needed > goal {
		faults = append(faults, fmt.Sprintf("the settings' bounds need %d bytes, nine tenths of the limit are %d", needed, goal))
	}
	var drain time.Duration
	for _, text := range []string{s.DrainDelay, s.DrainTimeout} {
		d, err := time.ParseDuration(text)
		if err != nil {
			return nil, err
		}
		drain += d
	}
	if grace := pod.TerminationGracePeriodSeconds; grace == nil || time.Duration(*grace)*time.Second < drain+afterDrain {
		faults = append(faults, fmt.Sprintf("draining takes up to %v: want a longer terminationGracePeriodSeconds", drain+afterDrain))
	}
	return faults, nil
}

// bytes reads a size such as 96MiB.
func bytes(text string) (int64, error) {
	q, err := resource.ParseQuantity(strings.TrimSuffix(text, "B"))
	if err != nil {
		return 0, fmt.Errorf("size %q: %w", text, err)
	}
	return q.Value(), nil
}

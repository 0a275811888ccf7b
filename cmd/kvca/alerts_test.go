//go:build !race

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

const alertsFile = "../../deploy/prometheus/alerts.yaml"

// untestedAlerts lists the alerts that a test can't trigger on a real node, and why. Their rule
// tests use synthetic series.
var untestedAlerts = map[string]string{
	"KVCAPanics":      "it takes a bug",
	"KVCANamesFail":   "it takes a failing name server in the host's resolv.conf",
	"KVCAPodNotReady": "it takes Kubernetes: make kube sees it fire",
	"KVCADivergence":  "the repair that finds a difference ends it, unless updates keep getting lost",
}

// alertState is a state of real nodes, and the alerts that it must fire.
type alertState struct {
	name  string
	fires []string
	// once is true if the fault happens once. Otherwise it is assumed to repeat every minute.
	once bool
	// enter starts nodes, and brings them into the state. It calls watch as soon as the nodes run,
	// so that alerts on a counter see its value before the fault.
	enter func(t *testing.T, watch func(...*running))
}

func TestEveryAlertHasAStateOrAReason(t *testing.T) {
	tested := slices.Collect(maps.Keys(untestedAlerts))
	for _, s := range alertStates {
		tested = append(tested, s.fires...)
	}
	for _, m := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(readRules(t), -1) {
		if !slices.Contains(tested, m[1]) {
			t.Errorf("no state fires %s: add one to alertStates", m[1])
		}
	}
}

// The test extrapolates two scrapes of real nodes to an hour, on which Prometheus evaluates the
// shipped rules. The race detector would only make that slow, hence the build constraint.
func TestAlertsFireOnMetricsOfRealNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is not installed (Debian's package prometheus has it)")
	}
	// Some states take seconds to reach. Running all of them at once would starve their nodes of
	// CPU on a busy machine.
	turns := make(chan struct{}, 4)
	var states sync.WaitGroup
	for _, s := range alertStates {
		turns <- struct{}{}
		states.Go(func() {
			defer func() { <-turns }()
			t.Run(s.name, func(t *testing.T) { s.check(t, promtool) })
		})
	}
	states.Wait()
}

func (s *alertState) check(t *testing.T, promtool string) {
	var nodes []*running
	var before []samples
	s.enter(t, func(watched ...*running) {
		nodes = watched
		for _, n := range nodes {
			before = append(before, n.scrape(t))
		}
	})
	var series []map[string]string
	for i, n := range nodes {
		series = append(series, s.drawOut(t, fmt.Sprint("node-", i), before[i], n.scrape(t))...)
	}
	evaluate := exec.CommandContext(t.Context(), promtool, "test", "rules", s.writeRuleTest(t, series))
	evaluate.Env = append(os.Environ(), "GOMAXPROCS=1") // more threads would only use more CPU
	if out, err := evaluate.CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s\nseries: %v", err, out, series)
	}
}

// alertRule matches one rule of alertsFile with its indented lines, and captures its name.
var alertRule = regexp.MustCompile(`(?m)^ {6}- alert: (\w+)\n(?: {8}.*\n)+`)

// judgedRules returns alertsFile with only the alerts that this state checks. The others would take
// most of promtool's time.
func (s *alertState) judgedRules(t *testing.T) string {
	return alertRule.ReplaceAllStringFunc(readRules(t), func(rule string) string {
		if len(s.fires) == 0 || slices.Contains(s.fires, alertRule.FindStringSubmatch(rule)[1]) {
			return rule
		}
		return ""
	})
}

func readRules(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(alertsFile)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// drawOut returns promtool's input for the series that the rules use: ten minutes with the values
// of the first scrape, and then an hour in the state.
func (s *alertState) drawOut(t *testing.T, instance string, before, after samples) (input []map[string]string) {
	rules, all := s.judgedRules(t), maps.Clone(before)
	maps.Copy(all, after)
	for series := range all {
		name, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{")
		if !strings.Contains(rules, name) {
			continue
		}
		offset := 0.0
		if name == "kvca_tls_certificate_expiry_seconds" {
			offset = float64(time.Now().Unix()) // promtool's clock begins at 0
		}
		first, rest := "_x10", "stale"
		if value, ok := before[series]; ok {
			first = fmt.Sprintf("%fx9", value-offset)
		}
		if value, ok := after[series]; ok {
			growth := 0.0
			if !s.once && (strings.HasSuffix(name, "_total") || strings.HasSuffix(name, "_bucket")) {
				growth = value - before[series]
			}
			rest = fmt.Sprintf("%f+%fx60", value-offset, growth)
		}
		input = append(input, map[string]string{
			"series": fmt.Sprintf(`%s{job="kvca",instance=%q,%s}`, name, instance, labels), "values": first + " " + rest,
		})
	}
	return input
}

// writeRuleTest writes a file for promtool that expects the state's alerts, or none at all if it has none.
func (s *alertState) writeRuleTest(t *testing.T, series []map[string]string) (file string) {
	rules := simtest.WriteFile(t, "alerts.yaml", s.judgedRules(t))
	at, selector := "65m", `alertstate="firing"`
	if s.once {
		at = "15m"
	}
	expected := []map[string]any{}
	for _, name := range s.fires {
		expected = append(expected, map[string]any{"labels": fmt.Sprintf("{alertname=%q}", name), "value": 1})
	}
	if len(s.fires) > 0 {
		selector += fmt.Sprintf(",alertname=~%q", strings.Join(s.fires, "|"))
	} else {
		selector += `,alertname!="KVCAGatewaySlow"` // this alert would depend on the machine's speed
	}
	text, err := json.Marshal(map[string]any{
		"rule_files": []string{rules},
		"tests": []map[string]any{{
			"interval": "1m", "input_series": series,
			"promql_expr_test": []map[string]any{{"expr": "group by (alertname) (ALERTS{" + selector + "})", "eval_time": at, "exp_samples": expected}},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	return simtest.WriteFile(t, "rules_test.yaml", string(text))
}

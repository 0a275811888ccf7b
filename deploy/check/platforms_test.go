package check

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func copyChart(t *testing.T, to string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(chartDir)); err != nil {
		t.Fatal(err)
	}
}

func render(t *testing.T, dir, given string) (manifests []byte, notes string) {
	t.Helper()
	manifests, notes, err := Chart(dir, values(t, given))
	if err != nil {
		t.Fatal(err)
	}
	return manifests, notes
}

// parentChart returns the folder of a chart that depends on ours under a name, and has these values.
func parentChart(t *testing.T, name, values string) string {
	dir := t.TempDir()
	copyChart(t, filepath.Join(dir, "charts", "kvca"))
	const parent = "{apiVersion: v2, name: platform, version: 1.0.0, dependencies: [{name: kvca, version: '*', alias: %s, condition: %[1]s.enabled}]}"
	writeFile(t, filepath.Join(dir, "Chart.yaml"), fmt.Sprintf(parent, name))
	writeFile(t, filepath.Join(dir, "values.yaml"), values)
	return dir
}

func TestLabelsAreValidForAVersionWithARevision(t *testing.T) {
	// The second is cut at its dot.
	for _, version := range []string{"1.2.3+0123456789ab", "1.2.3+" + strings.Repeat("a", 51) + ".1"} {
		dir := t.TempDir()
		copyChart(t, dir)
		writeFile(t, filepath.Join(dir, "Chart.yaml"), fmt.Sprintf("{apiVersion: v2, name: kvca, version: %s, appVersion: %[1]s}", version))
		manifests, _ := render(t, dir, "")
		for key, value := range All[*apps.StatefulSet](decode(t, manifests))[0].Labels {
			if faults := validation.IsValidLabelValue(value); len(faults) > 0 {
				t.Errorf("%s: %q: %v", key, value, faults)
			}
		}
	}
}

func TestSubchartIsSwitchedByItsCondition(t *testing.T) {
	dir := parentChart(t, "kvca", "kvca: {enabled: true}")
	manifests, _ := render(t, dir, "")
	holds(t, decode(t, manifests))
	if manifests, _ = render(t, dir, "kvca: {enabled: false}"); len(manifests) > 0 {
		t.Errorf("switched off, it makes\n%s", manifests)
	}
}

func TestSubchartsAliasGivesValidNames(t *testing.T) {
	manifests, _ := render(t, parentChart(t, "LLM_gateway", "{}"), "")
	for _, service := range All[*core.Service](decode(t, manifests)) {
		if faults := validation.IsDNS1035Label(service.Name); len(faults) > 0 {
			t.Errorf("%s: %v", service.Name, faults)
		}
	}
}

func TestParentChartCanOmitUserIDs(t *testing.T) {
	manifests, _ := render(t, parentChart(t, "kvca", "kvca: {omitUserIDs: true}"), "")
	s := pod(decode(t, manifests)).SecurityContext
	if s.RunAsUser != nil || s.RunAsGroup != nil || s.FSGroup != nil || !isTrue(s.RunAsNonRoot) || s.SeccompProfile == nil {
		t.Errorf("pods have %+v: want no fixed IDs, and the rest as it was", s)
	}
}

func TestPolicyLetsDNSThrough(t *testing.T) {
	for given, peers := range map[string]int{"": 0, "networkPolicy: {dnsTo: [{ipBlock: {cidr: 10.0.0.10/32}}]}": 1} {
		var open []string
		for _, rule := range All[*networking.NetworkPolicy](charted(t, values(t, given)))[0].Spec.Egress {
			for _, p := range rule.Ports {
				protocol := core.ProtocolTCP
				if p.Protocol != nil {
					protocol = *p.Protocol
				}
				open = append(open, fmt.Sprintf("%s/%s to %d peers", p.Port, protocol, len(rule.To)))
			}
		}
		for _, port := range []string{"53/TCP", "53/UDP", "5353/TCP", "5353/UDP"} {
			if want := fmt.Sprintf("%s to %d peers", port, peers); !slices.Contains(open, want) {
				t.Errorf("%q opens %q: want %s", given, open, want)
			}
		}
	}
}

func TestNotesTakePoolsForEngines(t *testing.T) {
	for given, want := range map[string]bool{"discovery: {pools: [llama]}": false, "discovery: {services: []}": true} {
		if _, notes := render(t, chartDir, given); strings.Contains(notes, "There are no engines") != want {
			t.Errorf("%s:\n%s", given, notes)
		}
	}
}

// Prometheus renames a metric's label if the target has one of that name.
func TestMonitorDropsTargetLabelsThatMetricsHave(t *testing.T) {
	relabelings := All[*monitoring.ServiceMonitor](charted(t, values(t, everything)))[0].Spec.Endpoints[0].RelabelConfigs
	table := read(t, "../../docs/metrics.md")
	for _, label := range []string{"container", "endpoint", "namespace", "pod", "service"} { // those that the operator adds
		metricHas := regexp.MustCompile("(?m)^\\| `kvca_\\w+` \\|[^|]*\\b" + label + `\b`).Match(table)
		dropped := slices.ContainsFunc(relabelings, func(r monitoring.RelabelConfig) bool {
			return r.Action == "labeldrop" && r.Regex != nil && *r.Regex == label
		})
		if metricHas != dropped {
			t.Errorf("%s: a metric has it: %v, the monitor drops it: %v", label, metricHas, dropped)
		}
	}
}

// Before systemd 252, only ExecStart gets the credentials that the settings may name.
func TestServiceRunsNothingBeforeTheNode(t *testing.T) {
	if strings.Contains(string(read(t, "../kvca.service")), "\nExecStartPre=") {
		t.Error("the unit has ExecStartPre")
	}
}

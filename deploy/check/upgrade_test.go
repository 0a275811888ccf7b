package check

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	rbac "k8s.io/api/rbac/v1"
)

// reusing renders the chart as helm upgrade --reuse-values does: with the last release's values.yaml.
func reusing(t *testing.T, given string) []byte {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(chartDir)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "values.yaml"), read(t, "testdata/values-0.14.0.yaml"), 0o600); err != nil {
		t.Fatal(err)
	}
	text, _, err := Chart(dir, values(t, given))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestValuesThatAReleaseLacksHaveTheirDefaults(t *testing.T) {
	for _, given := range []string{"", everything} {
		want, _, err := Chart(chartDir, values(t, given))
		if err != nil {
			t.Fatal(err)
		}
		if got := reusing(t, given); string(got) != string(want) {
			t.Errorf("with %q:\n%s", given, firstDifference(string(want), string(got)))
		}
	}
}

func TestValueSetToNullGetsNoDefault(t *testing.T) {
	got := pod(charted(t, values(t, "{podSecurityContext: null, topologySpreadConstraints: null}")))
	if got.SecurityContext != nil || got.TopologySpreadConstraints != nil {
		t.Errorf("pods have %v and %v", got.SecurityContext, got.TopologySpreadConstraints)
	}
}

func TestChartKeepsSettingsInThePod(t *testing.T) {
	set := charted(t, values(t, "config: {policy: p2c}"))
	if len(All[*core.ConfigMap](set)) > 0 || !strings.Contains(settingsOf(t, set), "policy: p2c") {
		t.Error("the settings are not in the pod, so older pods would get them too")
	}
}

func TestGracePeriodFollowsTheDrain(t *testing.T) {
	for given, want := range map[string]int64{
		"": 630,
		"config: {drain_timeout: 1h1.5m, drain_delay: 500ms}": 3716,
		"config: {drain_timeout: null, drain_delay: null}":    85,
		"extraArgs: [--debug-headers, --drain-timeout, 20m]":  1230,
		"config: {drain_timeout: 2 min, drain_delay: 10}":     155,
		"config: {drain_timeout: 1d}":                         86430,
		"extraArgs: [--drain-delay=15s]":                      640,
		"extraEnv: [{name: KVCA_DRAIN_TIMEOUT, value: 30m}]":  1830,
		"terminationGracePeriodSeconds: 90":                   630,
		"terminationGracePeriodSeconds: 900":                  900,
	} {
		if got := *pod(charted(t, values(t, given))).TerminationGracePeriodSeconds; got != want {
			t.Errorf("%q gives %d s, want %d", given, got, want)
		}
	}
}

func TestPolicyOpensThePortsThatValuesName(t *testing.T) {
	open := func(given string) (ports []string) {
		policy := the[*networking.NetworkPolicy](charted(t, values(t, given))).Spec
		for _, rule := range policy.Egress {
			for _, p := range rule.Ports {
				ports = append(ports, p.Port.String())
			}
		}
		for _, rule := range policy.Ingress {
			for _, p := range rule.Ports {
				ports = append(ports, "in:"+p.Port.String())
			}
		}
		return ports
	}
	usual := open("")
	for given, want := range map[string]string{
		"backends: ['a=http://sglang:30000/v1', 'http://[::1]']":                  "30000 80",
		"backends: [{url: 'h2c://a:1', events: 'tcp://a:2,tcp://a:3'}]":           "2 3 1",
		"discovery: {services: [{service: a, port: api}, {service: b}]}":          "api http",
		"discovery: {services: [{service: a, port: http-inference-api}]}":         "",
		"config: {discover: ['dns://a:1?weight=2', 'k8s://n/b:2']}":               "1 2",
		"config: {events: ['*=bind:tcp://*:6000']}":                               "in:6000",
		"config: {trace_endpoint: 'http://otel:4318'}":                            "4318",
		"extraEnv: [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: 'http://otel:1'}]": "1",
		"extraArgs: [--backend, 'a=http://a:1', '--backend=b=http://b:2']":        "1 2",
	} {
		added := slices.DeleteFunc(open(given), func(port string) bool { return slices.Contains(usual, port) })
		if got := strings.Join(added, " "); got != want {
			t.Errorf("%s opens %q, want %q", given, got, want)
		}
	}
}

func TestNotesNameSourcesWithUnknownPorts(t *testing.T) {
	for given, want := range map[string]bool{"": false, "discovery: {services: [{service: a}]}": true, "config: {discover: 'srv://a'}": true} {
		_, notes, err := Chart(chartDir, values(t, given))
		if err != nil || strings.Contains(notes, "networkPolicy.enginePorts") != want {
			t.Errorf("%q: error %v, notes:\n%s", given, err, notes)
		}
	}
}

func TestChartTakesATagOfDigits(t *testing.T) {
	for _, tag := range []any{int64(20261225), 20261225.0} {
		if got := pod(charted(t, map[string]any{"image": map[string]any{"tag": tag}})).Containers[0].Image; got != "kvca:20261225" {
			t.Errorf("a tag of type %T gives %s", tag, got)
		}
	}
}

func TestRoleInAnotherNamespaceNamesTheReleasesOwn(t *testing.T) {
	set := charted(t, values(t, "discovery: {services: [{namespace: gpus, service: a}]}"))
	if got := the[*rbac.Role](set).Name; got != "kvca-discovery.kvca" {
		t.Errorf("the role is %s", got)
	}
}

func TestManifestsDoNotRestrictEngines(t *testing.T) {
	if level := the[*core.Namespace](kustomized(t)).Labels["pod-security.kubernetes.io/enforce"]; level != "" {
		t.Errorf("the engines' namespace enforces %s", level)
	}
}

func TestKEDAExampleFitsTheChartAndTheMetrics(t *testing.T) {
	set := charted(t, values(t, string(read(t, "../keda/values.yaml"))))
	holds(t, set)
	metrics, err := Metrics("../../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	scaler := string(read(t, "../keda/scaledobject.yaml"))
	queried := slices.ContainsFunc(metrics, func(name string) bool { return strings.Contains(scaler, "sum("+name+"{") })
	if !queried || values(t, scaler)["kind"] != "ScaledObject" || !strings.Contains(settingsOf(t, set), "?models=llama") {
		t.Errorf("want a documented metric of a configured model:\n%s\n%s", scaler, settingsOf(t, set))
	}
}

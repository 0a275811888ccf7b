package check

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	rbac "k8s.io/api/rbac/v1"
	"sigs.k8s.io/yaml"
)

// values reads a chart's values as an operator writes them.
func values(t *testing.T, text string) map[string]any {
	t.Helper()
	var v map[string]any
	if err := yaml.UnmarshalStrict([]byte(text), &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// everything switches on what the components do.
const everything = `
autoscaling: {enabled: true}
monitoring: {enabled: true}
ingress: {enabled: true, hosts: [llm.example.com]}
httpRoute: {enabled: true, parentRefs: [{name: gateway, namespace: gateway}], hostnames: [llm.example.com]}
tls: {secret: kvca-tls}
secrets: {adminToken: kvca-admin, readToken: true}
`

func TestChartHoldsTogether(t *testing.T) {
	cases := map[string]string{
		"defaults":            "",
		"everything":          everything,
		"no list of services": "discovery: {services: null}",
		"picker":              "{picker: {enabled: true, from: [{podSelector: {}}]}, discovery: {pools: [llama, gpus/qwen]}}",
		"no discovery": `
discovery: {services: []}
backends: [gpu-1=http://10.0.0.11:8000, {id: gpu-2, url: "http://10.0.0.12:8000", weight: 2}]
`,
		"engines elsewhere": `
discovery: {services: [{namespace: a, service: vllm, port: 8000}, {namespace: a, service: sglang}, {service: tgi, port: http}]}
networkPolicy: {enginesTo: [], apiServerTo: [{ipBlock: {cidr: 10.0.0.1/32}}], agentsFrom: [{namespaceSelector: {}}]}
`,
		"secured": `
secrets: {adminToken: admin}
tls: {secret: kvca-tls, clientCA: true, admin: true}
monitoring: {enabled: true, labels: {release: prometheus}}
`,
		"open to all": `
secrets: {keys: ""}
networkPolicy: {enabled: false}
`,
		"other names and ports": `
fullnameOverride: gateway
nameOverride: kvca
ports: {client: 1080, admin: 1081, gossip: 1082, link: 1083}
service: {port: 80, type: LoadBalancer, annotations: {a: b}}
ingress: {enabled: true, className: haproxy, hosts: [a.example.com, b.example.com], tlsSecret: certificate, annotations: {haproxy.org/timeout-server: 1h}}
httpRoute: {enabled: true, parentRefs: [{name: gateway}]}
`,
		"more of everything": `
extraArgs: [--policy, two-phase, --debug-headers]
extraEnv: [{name: KVCA_TTL, value: 5m}]
extraVolumes: [{name: tokenizers, emptyDir: {}}]
extraVolumeMounts: [{name: tokenizers, mountPath: /tokenizers}]
image: {repository: kvca, tag: "1", pullPolicy: Always, pullSecrets: [registry]}
podAnnotations: {a: b}
podLabels: {c: d}
nodeSelector: {e: f}
tolerations: [{key: g, operator: Exists}]
affinity: {nodeAffinity: {}}
priorityClassName: high
goMemLimit: 1152MiB
config: {max_index_bytes: 128MiB, policy: two-phase}
serviceAccount: {annotations: {h: i}}
`,
	}
	for name, text := range cases {
		t.Run(name, func(t *testing.T) { holds(t, charted(t, values(t, text))) })
	}
}

func TestChartSettingsTakeThePlaceOfItsOwn(t *testing.T) {
	set := charted(t, values(t, "config: {discover: ['dns://vllm:8000'], policy: p2c}"))
	settings := values(t, settingsOf(t, set))
	if fmt.Sprint(settings["discover"]) != "[dns://vllm:8000]" || settings["policy"] != "p2c" || settings["drain_delay"] != "5s" {
		t.Errorf("settings are %v: want those given, and the others as they were", settings)
	}
}

// Whoever names backends does not mean services that they have never heard of, too.
func TestBackendsTakeThePlaceOfTheServicesThatAreExpected(t *testing.T) {
	for set, want := range map[string]string{
		"backends: ['http://10.0.0.11:8000']":                                                         "<nil>",
		"discovery: {services: [{service: a, lockstep: r}, {service: b, group: g, lockstep: host}]}":  "[k8s://a?lockstep=r k8s://b?group=g&lockstep=host]",
		"discovery: {services: [{service: a, group: next}, {service: b, models: [m], group: next}]}":  "[k8s://a?group=next k8s://b?models=m&group=next]",
		"discovery: {pools: [gpus/llama]}":                                                            "[pool://gpus/llama]",
		"{backends: ['http://10.0.0.11:8000'], discovery: {services: [{service: mine, port: 8000}]}}": "[k8s://mine:8000]",
	} {
		if got := values(t, settingsOf(t, charted(t, values(t, set))))["discover"]; fmt.Sprint(got) != want {
			t.Errorf("%s finds engines at %v, want %s", set, got, want)
		}
	}
}

// Kubernetes gives pods beside a service named vllm the variable VLLM_PORT=tcp://...,
// with which vLLM refuses to start.
func TestEnginesCanStartBehindTheServiceThatIsExpected(t *testing.T) {
	for name, set := range map[string]*Set{"manifests": kustomized(t), "chart": charted(t, nil)} {
		if got := values(t, settingsOf(t, set))["discover"]; fmt.Sprint(got) != "[k8s://vllm-engines:8000 k8s://vllm:8000]" {
			t.Errorf("%s expect engines at %v: want k8s://vllm-engines:8000 and, as before, k8s://vllm:8000", name, got)
		}
	}
	old := "discovery: {services: [{service: vllm, port: 8000}]}"
	if got := values(t, settingsOf(t, charted(t, values(t, old))))["discover"]; fmt.Sprint(got) != "[k8s://vllm:8000]" {
		t.Errorf("%s makes %v: want the service that was set", old, got)
	}
	for text, want := range map[string]bool{"": false, old: true} {
		_, notes, err := Chart(chartDir, values(t, text))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(notes, "VLLM_PORT") != want {
			t.Errorf("values %q: notes speak of VLLM_PORT: %v, want %v:\n%s", text, !want, want, notes)
		}
	}
}

func settingsOf(t *testing.T, s *Set) string {
	t.Helper()
	all := slices.Collect(maps.Values(s.settingsFiles()))
	if len(all) != 1 {
		t.Fatalf("%d files of settings: want one", len(all))
	}
	return all[0]
}

// Engines have whatever labels their charts give them, and the policy drops what it does
// not know: backends are then unhealthy by time-outs that say nothing of it.
func TestPolicyLetsNodesReachEnginesWithAnyLabels(t *testing.T) {
	ports := "discovery: {services: [{service: a, port: 9000}, {service: c, port: 8000}]}"
	for name, c := range map[string]struct {
		set  *Set
		want []int32
	}{
		"manifests":         {kustomized(t), []int32{8000, 5557, 5657}},
		"chart":             {charted(t, nil), []int32{8000, 5557, 5657}},
		"chart, with ports": {charted(t, values(t, ports)), []int32{8000, 5557, 5657, 9000}},
	} {
		rules := All[*networking.NetworkPolicy](c.set)[0].Spec.Egress
		at := slices.IndexFunc(rules, func(r networking.NetworkPolicyEgressRule) bool {
			return slices.ContainsFunc(r.Ports, func(p networking.NetworkPolicyPort) bool { return p.Port.IntVal == 5557 })
		})
		var open []int32
		for _, p := range rules[at].Ports {
			open = append(open, p.Port.IntVal)
		}
		to := rules[at].To
		if len(to) != 1 || to[0].PodSelector == nil || len(to[0].PodSelector.MatchLabels) > 0 || to[0].NamespaceSelector != nil || !slices.Equal(open, c.want) {
			t.Errorf("%s: nodes reach %+v at %v: want all pods of the namespace at %v", name, to, open, c.want)
		}
	}
}

func TestNotesNameEnginesThatThePolicyKeepsAway(t *testing.T) {
	for text, want := range map[string]bool{
		"": false,
		"discovery: {services: [{service: a, namespace: kvca}]}":                                                       false,
		"discovery: {services: [{service: a, namespace: b}]}":                                                          true,
		"backends: ['http://10.0.0.1:8000']":                                                                           true,
		"{backends: ['http://10.0.0.1:8000'], networkPolicy: {enabled: false}}":                                        false,
		"{backends: ['http://10.0.0.1:8000'], networkPolicy: {enginesTo: []}}":                                         false,
		"{backends: ['http://10.0.0.1:8000'], networkPolicy: {enginesTo: [{ipBlock: {cidr: 10.0.0.0/24}}]}}":           false,
		"{discovery: {services: [{service: a, namespace: b}]}, networkPolicy: {enginesTo: [{namespaceSelector: {}}]}}": false,
	} {
		_, notes, err := Chart(chartDir, values(t, text))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(notes, "networkPolicy.enginesTo") != want {
			t.Errorf("values %q: notes name networkPolicy.enginesTo: %v, want %v:\n%s", text, !want, want, notes)
		}
	}
}

// The Prometheus operator skips a monitor whose secret lacks the key, and
// kubectl create secret tls, which the notes name, makes no ca.crt.
func TestMonitorTrustsACertificateThatTheSecretHas(t *testing.T) {
	secured := "tls: {secret: kvca-tls, admin: true}\n"
	for text, want := range map[string]string{
		"monitoring: {enabled: true}":                "tls.crt",
		"monitoring: {enabled: true, caKey: ca.crt}": "ca.crt",
	} {
		endpoint := All[*monitoring.ServiceMonitor](charted(t, values(t, secured+text)))[0].Spec.Endpoints[0]
		if ca := endpoint.TLSConfig.CA.Secret; ca == nil || ca.Name != "kvca-tls" || ca.Key != want {
			t.Errorf("%s: Prometheus trusts %+v: want %s of kvca-tls", text, ca, want)
		}
	}
}

func TestChartRunsWhereThePlatformChoosesUsers(t *testing.T) {
	set := charted(t, values(t, `
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
securityContext: {readOnlyRootFilesystem: false}
`))
	got := All[*apps.StatefulSet](set)[0].Spec.Template.Spec
	if s := got.SecurityContext; s.RunAsUser != nil || s.RunAsGroup != nil || s.FSGroup != nil || !isTrue(s.RunAsNonRoot) || s.SeccompProfile == nil {
		t.Errorf("pods have %+v: want no fixed IDs, and the rest as it was", s)
	}
	if s := got.Containers[0].SecurityContext; isTrue(s.ReadOnlyRootFilesystem) || s.Capabilities == nil {
		t.Errorf("the container has %+v: want only the one value changed", s)
	}
}

func TestChartTakesAServiceAccountThatIsThere(t *testing.T) {
	for text, made := range map[string]int{"serviceAccount: {name: gateway}": 1, "serviceAccount: {create: false, name: gateway}": 0} {
		set := charted(t, values(t, text))
		pods, binding := All[*apps.StatefulSet](set)[0].Spec.Template.Spec.ServiceAccountName, All[*rbac.RoleBinding](set)[0].Subjects[0].Name
		if n := len(All[*core.ServiceAccount](set)); n != made || pods != "gateway" || binding != "gateway" {
			t.Errorf("%s: %d accounts are made, pods have %q, the role is bound to %q: want %d and gateway", text, n, pods, binding, made)
		}
	}
	if _, _, err := Chart(chartDir, values(t, "serviceAccount: {create: false}")); err == nil {
		t.Error("no service account at all was taken: want an error, since the role would be bound to one that is not there")
	}
}

func TestChartSpreadsPodsAsTold(t *testing.T) {
	set := charted(t, values(t, "topologySpreadConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]"))
	spread := All[*apps.StatefulSet](set)[0].Spec.Template.Spec.TopologySpreadConstraints
	if len(spread) != 1 || spread[0].MaxSkew != 2 || spread[0].TopologyKey != "rack" || spread[0].LabelSelector == nil {
		t.Errorf("constraints are %+v: want the one that was set, for the chart's pods", spread)
	}
	holds(t, set)
}

func TestChartTakesAnImageByItsDigest(t *testing.T) {
	digest := "sha256:" + strings.Repeat("0a", 32)
	set := charted(t, values(t, "image: {tag: '1', digest: '"+digest+"'}"))
	if got := All[*apps.StatefulSet](set)[0].Spec.Template.Spec.Containers[0].Image; got != "kvca:1@"+digest {
		t.Errorf("image is %s: want kvca:1@%s", got, digest)
	}
}

func TestChartRefusesWrongValues(t *testing.T) {
	for _, text := range []string{
		"replica: 3",
		"replicas: 65",
		"secrets: {cluster: ''}",
		"ports: {client: 0}",
		"discovery: {services: [{port: 8000}]}",
		"backends: [{id: gpu-1}]",
		"networkPolicy: {enabled: 'yes'}",
		"tls: {secret: Upper}",
		"ingress: {enabled: true}",
		"image: {digest: 0a0a}",
		"config: {max_actve: 3}",
		"httpRoute: {enabled: true}",
	} {
		if _, _, err := Chart(chartDir, values(t, text)); err == nil {
			t.Errorf("values %q were taken: want an error", text)
		}
	}
}

// What the notes say to run in a pod needs what the pod has.
func TestStatusInAPodIsLetIn(t *testing.T) {
	open := map[string]any{}
	secured := values(t, "secrets: {adminToken: admin}\ntls: {secret: kvca-tls, admin: true}")
	for name, c := range map[string]struct {
		set     *Set
		want    []string
		mustNot []string
	}{
		"chart":              {charted(t, secured), []string{"KVCA_TOKEN_FILE", "KVCA_CA_FILE"}, nil},
		"chart, open":        {charted(t, open), nil, []string{"KVCA_TOKEN_FILE", "KVCA_CA_FILE"}},
		"manifests":          {kustomized(t, "admin-token"), []string{"KVCA_TOKEN_FILE", "KVCA_ADMIN_TOKEN_FILE"}, nil},
		"manifests, without": {kustomized(t), nil, []string{"KVCA_TOKEN_FILE", "KVCA_ADMIN_TOKEN_FILE"}},
	} {
		env := All[*apps.StatefulSet](c.set)[0].Spec.Template.Spec.Containers[0].Env
		has := func(variable string) bool {
			return slices.ContainsFunc(env, func(e core.EnvVar) bool { return e.Name == variable })
		}
		for _, v := range c.want {
			if !has(v) {
				t.Errorf("%s: no %s", name, v)
			}
		}
		for _, v := range c.mustNot {
			if has(v) {
				t.Errorf("%s: %s without need", name, v)
			}
		}
	}
	_, notes, err := Chart(chartDir, secured)
	if err != nil {
		t.Fatal(err)
	}
	aliases := All[*apps.StatefulSet](charted(t, secured))[0].Spec.Template.Spec.HostAliases
	if len(aliases) != 1 || !strings.Contains(notes, "/kvca status --admin https://"+aliases[0].Hostnames[0]+":8081") {
		t.Errorf("aliases %v, notes\n%s", aliases, notes)
	}
}

func TestNotesNameTheSecretsThatPodsWaitFor(t *testing.T) {
	_, notes, err := Chart(chartDir, values(t, "secrets: {adminToken: admin}\ntls: {secret: kvca-tls}"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"kvca-cluster", "kvca-keys", "admin", "kvca-tls"} {
		if !regexp.MustCompile("create secret (generic|tls) " + name + " ").MatchString(notes) {
			t.Errorf("the notes have no command for the secret %s:\n%s", name, notes)
		}
	}
	_, notes, err = Chart(chartDir, values(t, "secrets: {keys: ''}\ndiscovery: {services: []}"))
	if err != nil {
		t.Fatal(err)
	}
	for _, warning := range []string{"anyone who can reach the service", "There are no engines"} {
		if !strings.Contains(notes, warning) {
			t.Errorf("the notes lack %q:\n%s", warning, notes)
		}
	}
}

func TestChartAndManifestsAreTheSame(t *testing.T) {
	for name, pair := range map[string][2]*Set{
		"defaults":   {kustomized(t), charted(t, nil)},
		"everything": {kustomized(t, components...), charted(t, values(t, everything))},
	} {
		t.Run(name, func(t *testing.T) {
			plain, chart := plainly(t, pair[0]), plainly(t, pair[1])
			delete(plain, "Namespace kvca") // helm install --create-namespace
			if a, b := slices.Sorted(maps.Keys(plain)), slices.Sorted(maps.Keys(chart)); !slices.Equal(a, b) {
				t.Fatalf("manifests have %v\nthe chart has %v", a, b)
			}
			for name, text := range plain {
				if text != chart[name] {
					t.Errorf("%s differs:\n%s", name, firstDifference(text, chart[name]))
				}
			}
		})
	}
}

// plainly writes each object without what only the one way of making it adds.
func plainly(t *testing.T, s *Set) map[string]string {
	t.Helper()
	written := map[string]string{"settings": settled(t, settingsOf(t, s))}
	for _, o := range s.Objects {
		labels := o.GetLabels()
		for _, own := range []string{"helm.sh/chart", "app.kubernetes.io/managed-by", "app.kubernetes.io/version"} {
			delete(labels, own)
		}
		if _, ok := o.(*core.ConfigMap); ok {
			continue
		}
		if w, ok := o.(*apps.StatefulSet); ok {
			delete(w.Spec.Template.Annotations, settingsAnnotation)
			volume(s, "config").VolumeSource = core.VolumeSource{}
			inOneOrder(&w.Spec.Template.Spec)
		}
		text, err := json.MarshalIndent(o, "", " ")
		if err != nil {
			t.Fatal(err)
		}
		kind := o.GetObjectKind().GroupVersionKind().Kind
		written[kind+" "+o.GetName()] = string(text)
	}
	return written
}

// inOneOrder sorts what kustomize puts first and the chart last.
func inOneOrder(pod *core.PodSpec) {
	c := &pod.Containers[0]
	slices.SortFunc(pod.Volumes, func(a, b core.Volume) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(c.VolumeMounts, func(a, b core.VolumeMount) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(c.Env, func(a, b core.EnvVar) int { return strings.Compare(a.Name, b.Name) })
}

// settled writes settings in one order, without comments.
func settled(t *testing.T, text string) string {
	t.Helper()
	out, err := yaml.Marshal(values(t, text))
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// firstDifference shows two texts from where they part.
func firstDifference(a, b string) string {
	i := 0
	for i < min(len(a), len(b)) && a[i] == b[i] {
		i++
	}
	from := max(0, i-200)
	return "manifests: ..." + a[from:min(len(a), i+200)] + "\nchart: ..." + b[from:min(len(b), i+200)]
}

func TestDiscoveryInConfigGetsItsTokenAndRole(t *testing.T) {
	for discover, want := range map[string][]string{
		"['dns://a:8000']":            nil,
		"'k8s://gpus/a:9000'":         {"gpus"},
		"['k8s://a:http?weight=2']":   {"kvca"},
		"['k8s://a', 'k8s://gpus/b']": {"gpus", "kvca"},
	} {
		set := charted(t, values(t, "{config: {discover: "+discover+"}, discovery: {services: []}}"))
		var spaces []string
		for _, role := range All[*rbac.Role](set) {
			spaces = append(spaces, role.Namespace)
		}
		slices.Sort(spaces)
		token := *All[*apps.StatefulSet](set)[0].Spec.Template.Spec.AutomountServiceAccountToken
		if !slices.Equal(spaces, want) || token != (want != nil) {
			t.Errorf("%s: roles in %v, token %v; want roles in %v", discover, spaces, token, want)
		}
	}
}

func TestPodsMayBeListedOnlyForTheirRoles(t *testing.T) {
	for text, want := range map[string]bool{"{}": false, "{discovery: {podRoles: true}}": true} {
		rules := All[*rbac.Role](charted(t, values(t, text)))[0].Rules
		if got := slices.ContainsFunc(rules, func(r rbac.PolicyRule) bool { return slices.Contains(r.Resources, "pods") }); got != want {
			t.Errorf("%s: rules %+v", text, rules)
		}
	}
}

// Without keys, whoever reaches the client port goes around the gateway that checks them.
func TestManualsPickerValuesCloseTheClientPort(t *testing.T) {
	page := string(read(t, "../../docs/endpoint-picker.md"))
	_, text, _ := strings.Cut(page, "## In place of another picker\n")
	_, text, _ = strings.Cut(text, "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	for _, rule := range All[*networking.NetworkPolicy](charted(t, values(t, text)))[0].Spec.Ingress {
		if len(rule.From) == 0 {
			t.Errorf("anyone may reach %v", rule.Ports[0].Port)
		}
	}
}

func TestChartOpensThePickerOnlyBehindItsPolicy(t *testing.T) {
	for _, hasPolicy := range []bool{true, false} {
		s := charted(t, values(t, fmt.Sprintf("{picker: {enabled: true, from: [{podSelector: {}}]}, networkPolicy: {enabled: %t}}", hasPolicy)))
		env := All[*apps.StatefulSet](s)[0].Spec.Template.Spec.Containers[0].Env
		if isOpen := slices.Contains(env, core.EnvVar{Name: "KVCA_PICKER_OPEN", Value: "true"}); isOpen != hasPolicy {
			t.Errorf("network policy %t: the picker is open: %t", hasPolicy, isOpen)
		}
	}
}

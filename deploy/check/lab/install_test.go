//go:build linux

package lab

import (
	"strings"
	"testing"
)

func TestTwoReleasesWatchOneNamespaceByAPortsName(t *testing.T) {
	t.Parallel()
	newNamespace(t, "gpus").run(startEngines)
	for _, name := range []string{"team-a", "team-b"} {
		n := newNamespace(t, name)
		n.install(chart + ` --set replicas=1 --set-json 'discovery.services=[{"namespace":"gpus","service":"vllm-engines","port":"http-inference-api"}]'`)
		n.awaitStatus(0, func(s status) bool { return len(s.Backends) == 2 })
		n.wantOutput("kubectl get networkpolicy/kvca -o yaml", "port: api")
		// The running pod still needs its port when an upgrade names another.
		n.wantOutput(upgrade+"--dry-run=server --set 'discovery.services[0].service=other,discovery.services[0].port=9000'", "port: api")
	}
}

func TestCommandsOfTheManualWork(t *testing.T) {
	t.Parallel()
	n := namespace{t, "kvca"}
	var manifests string
	for i, block := range strings.Split(n.run("cat docs/kubernetes.md"), "```") {
		switch {
		case i%2 == 0, !strings.HasPrefix(block, "\n"): // prose, or a block in another language
		case strings.Contains(block, "apply -k"): // the alternative to Helm
			manifests = block
		default:
			runAsWritten(n, block)
		}
	}
	traffic := shortAnswers
	traffic.Key = strings.TrimSpace(n.run("head -1 acme.key"))
	serve := func(what string) {
		n.run("kubectl rollout status statefulset/kvca --timeout 3m")
		n.run(startEngines)
		n.awaitBackends(2)
		n.underLoad(what, traffic, func(*Load) {})
	}
	serve("installed by the manual with Helm")
	n.run("helm uninstall kvca --wait; kubectl delete deployment/llama")
	n.await("the pods to end", func() bool { return n.run("kubectl get pods -o name") == "" })
	runAsWritten(n, manifests)
	serve("installed by the manual with the manifests")
	n.run("kubectl delete --wait=false namespace kvca")
}

// runAsWritten runs a block of the manual. The lab stands in for kubectl exec, and checks only the
// pod's name for kubectl port-forward: both need a real kubelet.
func runAsWritten(n namespace, block string) {
	n.Helper()
	words := strings.Fields(block) // such as kubectl -n NAMESPACE exec POD -- COMMAND
	var err error
	switch {
	case strings.Contains(block, " exec "):
		var out []byte
		out, err = cluster.Exec(words[4]+"."+words[2], words[6:]...)
		n.Logf("%s%s", block, out)
	case strings.Contains(block, " port-forward "):
		_, err = cluster.Shell(strings.Join(words[:3], " ") + " get pod " + words[4])
	default:
		_, err = cluster.Shell(block)
	}
	n.check(err)
}

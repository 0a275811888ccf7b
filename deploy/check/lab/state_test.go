//go:build linux

package lab

import (
	"regexp"
	"strings"
	"testing"
)

// withKeys returns a namespace as installed does, whose keys Secret has the keys good and leaked.
func withKeys(t *testing.T, name, chartAndFlags string) (n namespace, good, leaked string) {
	n = newNamespace(t, name)
	newKey := func() string {
		return keyIn(n.run("kvca key --keys-file " + name + ".yaml --tenant acme"))
	}
	good, leaked = newKey(), newKey()
	n.run("kubectl create secret generic kvca-keys --from-file=keys.yaml=" + name + ".yaml")
	n.run(startEngines)
	n.install(chartAndFlags + " --set secrets.keys=kvca-keys")
	n.awaitBackends(2)
	return n, good, leaked
}

// keyIn finds the new key in a command's output.
var keyIn = regexp.MustCompile(`(?m)^\S{32,}$`).FindString

// revoke revokes a key by the command, which reads it from its standard input.
func (n namespace) revoke(key string) {
	n.Helper()
	p, err := cluster.runningPod("kvca-0." + n.name)
	n.check(err)
	command := p.command(n.Context(), []string{entrypoint, "key", "revoke"})
	command.Stdin = strings.NewReader(key)
	if out, err := command.CombinedOutput(); err != nil {
		n.Fatalf("kvca key revoke: %v\n%s", err, out)
	}
}

// wantKeysAfterLossOfAllPods deletes all gateways at once, and tries the keys at each new one.
func (n namespace) wantKeysAfterLossOfAllPods(revoked string, valid ...string) {
	n.Helper()
	// Without a StatefulSet's new pods in between, no pod can pass its keys on.
	n.run("kubectl scale statefulset/kvca --replicas 0; kubectl wait --for=delete pod -l app.kubernetes.io/name=kvca --timeout 3m")
	n.run("kubectl scale statefulset/kvca --replicas 3")
	n.awaitBackends(2)
	chat := func(address, key string) error {
		return (&Load{traffic: Traffic{Key: key, AnswerTime: tokenTime}}).chat(address, 0)
	}
	for _, address := range n.gateways() {
		for _, key := range valid {
			n.check(chat(address, key))
		}
		if err := chat(address, revoked); err == nil || !strings.Contains(err.Error(), "status 401") {
			n.Errorf("the revoked key gets %v at %s, want 401", err, address)
		}
	}
}

func TestCreatedAndRevokedKeysOutlastAllPods(t *testing.T) {
	t.Parallel()
	n, good, leaked := withKeys(t, "keys", chart)
	created := keyIn(n.kvca("key", "create", "--tenant", "acme"))
	n.revoke(leaked)
	n.wantKeysAfterLossOfAllPods(leaked, good, created)
}

// It is not parallel, because all tests share the StorageClass.
func TestInstallationWithoutADefaultStorageClassNamesItsRemedies(t *testing.T) {
	n := newNamespace(t, "no-storage")
	const install = "helm install kvca " + chart + " --dry-run=server "
	n.run("kubectl create rolebinding tenant --clusterrole admin --user tenant")
	n.wantFailure(install+"--kube-as-user tenant", "set persistence.storageClass")
	n.run(install + "--kube-as-user tenant --set persistence.storageClass=lab")
	n.run("kubectl delete storageclass lab")
	defer func() { n.check(cluster.AddStorageClass()) }()
	n.wantFailure(install, "no default StorageClass")
	n.install(chart + " --set persistence.enabled=false,replicas=1")
}

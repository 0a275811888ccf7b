//go:build linux

package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"testing"
	"time"
)

var cluster *Lab

// lastRelease is the image tag of the Makefile's EARLIER, from which an upgrade starts. run.sh
// prepares its chart and its image.
const lastRelease = "earlier"

func TestMain(m *testing.M) {
	dir := os.Getenv("KUBE_LAB")
	if dir == "" {
		fmt.Println("skipped: these tests need the control plane and the namespaces of make kube")
		return
	}
	chartFile, err := os.ReadFile(chart + "/Chart.yaml")
	if err != nil {
		log.Fatal(err)
	}
	_, defaultTag, _ := strings.Cut(string(chartFile), "\nappVersion: ")
	defaultTag, _, _ = strings.Cut(defaultTag, "\n")
	// TAG is the manual's tag, and 20261 a build number.
	current := dir + "/images/kvca"
	images := map[string]string{
		defaultTag: current, "TAG": current, "20261": current, lastRelease: current + "-" + lastRelease, "engine": dir + "/images/engine",
	}
	cluster, err = Start(dir, images)
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	m.Run()
}

const (
	chart        = "deploy/helm/kvca"
	upgrade      = "helm upgrade kvca " + chart + " --reuse-values --wait "
	startEngines = "kubectl apply -f deploy/check/lab/testdata/engines.yaml; kubectl rollout status deployment/llama --timeout 3m"
	rollGateways = "kubectl rollout restart statefulset/kvca; kubectl rollout status statefulset/kvca --timeout 10m"
)

// namespace is where one test installs its release.
type namespace struct {
	*testing.T
	name string
}

func newNamespace(t *testing.T, name string) namespace {
	n := namespace{t, name}
	n.run("kubectl create namespace " + name + `
		kubectl create secret generic kvca-cluster --from-file=hash.key=<(head -c 16 /dev/urandom) --from-file=cluster.secret=<(head -c 32 /dev/urandom | base64)`)
	t.Cleanup(func() { n.run("kubectl delete --wait=false namespace " + name) })
	return n
}

// installed returns a namespace with two engines and three gateways that have found them.
func installed(t *testing.T, name, chartAndFlags string) namespace {
	n := newNamespace(t, name)
	n.run(startEngines)
	n.install(chartAndFlags)
	n.awaitBackends(2)
	return n
}

func (n namespace) install(chartAndFlags string) {
	n.Helper()
	n.run("helm install kvca --wait --set secrets.keys= " + chartAndFlags)
}

// try runs a script in which kubectl and helm use the namespace.
func (n namespace) try(script string) (string, error) {
	return cluster.Shell(fmt.Sprintf("export HELM_NAMESPACE=%[1]s; kubectl() { command kubectl -n %[1]s \"$@\"; }\n%s", n.name, script))
}

func (n namespace) run(script string) string {
	n.Helper()
	out, err := n.try(script)
	n.check(err)
	return out
}

func (n namespace) check(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func (n namespace) wantOutput(script, want string) {
	n.Helper()
	if out := n.run(script); !strings.Contains(out, want) {
		n.Fatalf("%s: want %q in:\n%s", script, want, out)
	}
}

func (n namespace) await(what string, done func() bool) {
	n.Helper()
	n.check(Await(3*time.Minute, func() error {
		if done() {
			return nil
		}
		return errors.New("waited in vain for " + what)
	}))
}

// kvca runs a command in the first gateway's pod, and returns its output.
func (n namespace) kvca(args ...string) string {
	n.Helper()
	out, err := cluster.Exec("kvca-0."+n.name, append([]string{entrypoint}, args...)...)
	if err != nil {
		n.Fatalf("kvca %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// wantFailure runs a script that must fail with a message.
func (n namespace) wantFailure(script, want string) {
	n.Helper()
	if out, err := n.try(script); err == nil || !strings.Contains(out, want) {
		n.Fatalf("%s: want a failure with %q, got %v and:\n%s", script, want, err, out)
	}
}

type status struct {
	Version   string
	NotReady  string `json:"not_ready"`
	Summary   struct{ Level, Text string }
	Findings  []struct{ Kind, Problem string }
	Backends  []struct{ Health, Reason string }
	Discovery []struct {
		State        string
		BorrowedFrom string `json:"borrowed_from"`
	}
}

// awaitStatus waits until kvca status in one gateway's pod satisfies done.
func (n namespace) awaitStatus(ordinal int, done func(status) bool) {
	n.Helper()
	n.check(Await(3*time.Minute, func() error {
		var s status
		out, err := cluster.Exec(fmt.Sprintf("kvca-%d.%s", ordinal, n.name), entrypoint, "status", "--json")
		if json.Unmarshal(out, &s) != nil || !done(s) {
			return fmt.Errorf("kvca-%d has the status %+v (error: %v)", ordinal, s, err)
		}
		return nil
	}))
}

// awaitAll waits until the three gateways satisfy done and are in the service.
func (n namespace) awaitAll(done func(status) bool) {
	n.Helper()
	for ordinal := range 3 {
		n.awaitStatus(ordinal, done)
	}
	n.await("three endpoints", func() bool { return len(n.gateways()) == 3 })
}

func (n namespace) awaitBackends(count int) {
	n.Helper()
	n.awaitAll(func(s status) bool {
		return len(s.Backends) == count && (count == 0 || s.Backends[0].Health == "healthy")
	})
}

func (n namespace) gateways() []string { return cluster.Endpoints("kvca." + n.name) }

var shortAnswers = Traffic{Interval: 100 * time.Millisecond, AnswerTime: time.Second}

// underLoad runs change under traffic, and fails the test if a request fails.
func (n namespace) underLoad(what string, traffic Traffic, change func(*Load)) {
	n.Helper()
	traffic.Service = "kvca." + n.name
	load := cluster.StartLoad(traffic)
	defer func() {
		r := load.Finish()
		n.Logf("%s: %d of %d requests failed, the longest took %.1f s, %d met a closed port", what, len(r.Failures), r.Sent, r.Longest.Seconds(), r.ClosedPorts)
		if len(r.Failures) > 0 {
			n.Error(errors.Join(r.Failures[:min(len(r.Failures), 5)]...))
		}
	}()
	const margin = 10 // requests before and after, so that each gateway has some
	time.Sleep(margin * traffic.Interval)
	change(load)
	time.Sleep(margin * traffic.Interval)
}

//go:build linux

package lab

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"
)

// It is not parallel, because all tests share the API server.
func TestPodRestartsWhileTheAPIServerIsDown(t *testing.T) {
	n := installed(t, "outage", chart)
	traffic := shortAnswers
	traffic.SkipClosedPorts = true // nothing can take the pod out of the service
	n.underLoad("restart without the API server", traffic, func(load *Load) {
		restartDuringOutage(n, load)
		n.awaitAll(func(s status) bool { return len(s.Discovery) > 0 && s.Discovery[0].BorrowedFrom == "" })
		n.run("kubectl scale deployment/llama --replicas 3")
		n.awaitBackends(3)
	})
}

func restartDuringOutage(n namespace, load *Load) {
	cluster.StopAPIServer()
	defer func() { n.check(cluster.StartAPIServer()) }()
	address, err := cluster.RestartContainer("kvca-1." + n.name)
	n.check(err)
	before := load.Served(address)
	n.awaitStatus(1, func(s status) bool { return s.Discovery[0].State == "unreachable" && s.Discovery[0].BorrowedFrom != "" })
	n.await("answers of the restarted pod", func() bool { return load.Served(address) >= before+30 })
}

func TestRolloutCutsNoLongAnswer(t *testing.T) {
	t.Parallel()
	n := installed(t, "long-answers", chart)
	n.underLoad("rollout under answers of 90 s", Traffic{Interval: time.Second, AnswerTime: 90 * time.Second}, func(*Load) { n.run(rollGateways) })
}

func TestUpgradeFromTheLastReleaseAndRollback(t *testing.T) {
	t.Parallel()
	n, good, leaked := withKeys(t, "upgrade", "chart-"+lastRelease+" --set image.tag="+lastRelease)
	n.run("kubectl label namespace upgrade pod-security.kubernetes.io/enforce=restricted")
	version := strings.Fields(n.run("kvca-" + lastRelease + " --version"))[1]
	traffic := shortAnswers
	traffic.Key = good
	n.revoke(leaked)
	n.wantFailure(upgrade, "#add-the-volumes-to-a-running-installation")
	n.underLoad("upgrade", traffic, func(*Load) {
		n.run(stepsOfTheManual(n, "Add the volumes to a running installation"))
		n.awaitAll(func(s status) bool { return s.Version != version })
	})
	n.wantKeysAfterLossOfAllPods(leaked, good)
	n.underLoad("rollback", traffic, func(*Load) {
		n.run("kubectl delete statefulset kvca --cascade=orphan; helm rollback kvca --wait")
		n.awaitAll(func(s status) bool { return s.Version == version })
	})
	n.underLoad("wrong setting in an upgrade without volumes", traffic, func(*Load) {
		failUpgrade(n, "--set image.tag=20261,config.policy=cots,persistence.enabled=false")
		recreateOldPod(n)
	})
	if strings.Contains(n.run("cat logs/kvca-?."+n.name), "reload: ") {
		t.Error("a running pod got the settings of another revision")
	}
}

// stepsOfTheManual returns the first commands under a heading, for the test's namespace.
func stepsOfTheManual(n namespace, heading string) string {
	_, section, _ := strings.Cut(n.run("cat docs/kubernetes.md"), "# "+heading+"\n")
	_, steps, _ := strings.Cut(section, "```sh\n")
	steps, _, _ = strings.Cut(steps, "```")
	return strings.NewReplacer(" -n kvca", "", " --namespace kvca", "").Replace(steps)
}

// failUpgrade runs an upgrade that must stop at its first pod. A good one would end within the timeout.
func failUpgrade(n namespace, flags string) {
	n.Helper()
	if _, err := n.try(upgrade + "--timeout 60s " + flags); err == nil {
		n.Fatal("Helm reports success")
	}
	n.wantOutput("helm status kvca", "STATUS: failed")
	n.wantOutput("kubectl get statefulset/kvca -o jsonpath='{.status.updatedReplicas} new, {.status.readyReplicas} ready'", "1 new, 2 ready")
}

// recreateOldPod checks that a pod of the last revision can start while the rollout is stuck.
func recreateOldPod(n namespace) {
	n.Helper()
	n.run("kubectl delete pod/kvca-0")
	n.await("the recreated pod", func() bool { return len(n.gateways()) == 2 })
}

func TestMistakeStopsTheRollout(t *testing.T) {
	t.Parallel()
	n := installed(t, "mistakes", chart)
	n.underLoad("wrong service name", shortAnswers, func(*Load) {
		failUpgrade(n, "--set 'discovery.services[0].service=vllm-engine,discovery.services[0].port=8000'")
		n.awaitStatus(2, func(s status) bool { return s.NotReady != "" && s.Discovery[0].State == "missing" })
		n.run("helm rollback kvca 1 --wait")
	})
	n.underLoad("wrong setting", shortAnswers, func(*Load) {
		failUpgrade(n, "--set config.policy=cots")
		recreateOldPod(n)
		n.run("helm rollback kvca 1 --wait")
	})
}

func TestQueueWaitsWhileAModelIsScaledToZero(t *testing.T) {
	t.Parallel()
	n := installed(t, "scaling", chart+" --set config.max_active=32,config.queue_wait=5m")
	scaleToZero := func() {
		n.run("kubectl scale deployment/llama --replicas 0")
		n.awaitBackends(0)
	}
	wakeOnDemand := func(*Load) {
		n.await("demand", func() bool { return demand(n) >= 20 })
		n.run("kubectl scale deployment/llama --replicas 2")
		n.awaitBackends(2)
	}
	n.underLoad("scaled to zero and back", shortAnswers, func(load *Load) {
		scaleToZero()
		wakeOnDemand(load)
	})
	scaleToZero()
	n.run(rollGateways)
	n.awaitBackends(0)
	if got := demand(n); got != 0 {
		t.Errorf("the demand is %d without requests", got)
	}
	n.underLoad("woken through gateways that never saw an engine", shortAnswers, wakeOnDemand)
}

// demand evaluates the query of the KEDA example. Every gateway must have the series.
func demand(n namespace) (sum int) {
	client := http.Client{Transport: newConnections, Timeout: time.Minute}
	for _, address := range n.gateways() {
		answer, err := client.Get("http://" + address + ":8081/metrics")
		n.check(err)
		text, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		n.check(err)
		_, rest, _ := strings.Cut(string(text), `kvca_model_demand_requests{model="llama"} `)
		value, _, _ := strings.Cut(rest, "\n")
		requests, err := strconv.Atoi(value)
		n.check(err)
		sum += requests
	}
	return sum
}

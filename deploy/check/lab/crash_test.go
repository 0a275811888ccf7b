//go:build linux

package lab

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestCrashedEngineIsAFaultThatAlertsAndCountsRestarts(t *testing.T) {
	t.Parallel()
	n := installed(t, "crashes", chart)
	pod := n.run("kubectl get pods -l model=llama --sort-by .metadata.name -o jsonpath='{.items[0].metadata.name}'") + "." + n.name
	startPrometheus(n)
	const crashes = 3
	for crash := 1; crash <= crashes; crash++ {
		restart, err := cluster.CrashContainer(pod)
		n.check(err)
		n.awaitAll(func(s status) bool {
			return s.Backends[0].Reason == "pod_not_ready" && s.Summary.Level == "fault" && strings.Contains(s.Summary.Text, "not ready")
		})
		if crash == 1 {
			if out := n.kvca("backend", "undrain", pod+":8000"); !strings.Contains(out, "so it gets no requests") {
				t.Errorf("undrain says:\n%s", out)
			}
			n.underLoad("beside a crashed engine", shortAnswers, func(*Load) {})
			n.check(Await(4*time.Minute, func() error { return findAlert("KVCAPodNotReady", pod) }))
		}
		restart()
		n.awaitAll(func(s status) bool { return s.Backends[0].Health == "healthy" })
	}
	n.awaitAll(func(s status) bool {
		return strings.Contains(fmt.Sprint(s.Findings), fmt.Sprintf("repeated_restarts %s:8000 has restarted %d times", pod, crashes))
	})
}

// startPrometheus scrapes the gateways and evaluates the shipped alert rules until the test ends.
func startPrometheus(n namespace) {
	config := fmt.Sprintf(`global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [deploy/prometheus/alerts.yaml]
scrape_configs: [{job_name: kvca, static_configs: [{targets: ["%s:8081"]}]}]
`, strings.Join(n.gateways(), `:8081", "`))
	n.check(os.WriteFile(filepath.Join(cluster.dir, "prometheus.yml"), []byte(config), 0o644))
	prometheus, err := cluster.startDaemon("prometheus --web.listen-address=127.0.0.1:9090")
	n.check(err)
	n.Cleanup(prometheus.kill)
}

// findAlert returns an error unless the alert fires for a pod.
func findAlert(name, pod string) error {
	client := http.Client{Transport: newConnections, Timeout: time.Minute}
	query := fmt.Sprintf(`ALERTS{alertname=%q,alertstate="firing"}`, name)
	response, err := client.PostForm("http://127.0.0.1:9090/api/v1/query", map[string][]string{"query": {query}})
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && !strings.Contains(string(text), pod) {
		err = fmt.Errorf("%s does not fire for %s: %s", name, pod, text)
	}
	return err
}

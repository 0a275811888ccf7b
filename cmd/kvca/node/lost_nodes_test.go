package node

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"kvca/proxy/status/clusterstatus"
)

// missingAt returns the nodes that each total of a node reports as missing.
func missingAt(t *testing.T, n *configured) (lastMinute, tenMinutes string) {
	t.Helper()
	read := func(path string, into any) {
		if err := json.Unmarshal(getAdmin(n.Node, path).Body.Bytes(), into); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
	}
	var status clusterstatus.Status
	read("/cluster/status", &status)
	missing := func(path string) []string {
		var body struct {
			Lacks        []string
			MissingNodes []string `json:"missing_nodes"`
		}
		read(path, &body)
		return append(body.Lacks, body.MissingNodes...)
	}
	return fmt.Sprint(status.Usage.Lacks, status.LastMinuteLacks, missing(fmt.Sprint("/live?scope=cluster&since=", time.Now().Unix()))),
		fmt.Sprint(status.Cache.Lacks, missing("/cache"), missing("/live?scope=cluster"), missing("/requests"))
}

func TestTotalsReportALostNodeUntilTheirWindowHasPassed(t *testing.T) {
	const (
		inMinute, notInMinute = "[b] [b] [b]", "[] [] []"
		inTen, notInTen       = "[b] [b] [b] [b]", "[] [] [] []"
	)
	for _, c := range []struct {
		name             string
		killed, restarts bool
		// afterAMinute is for the totals of the last minute.
		afterAMinute string
	}{
		{name: "stopped", afterAMinute: notInMinute},
		{name: "restarted", restarts: true, afterAMinute: notInMinute},
		{name: "killed", killed: true, afterAMinute: inMinute}, // the node may only be partitioned, and still serve requests
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
				settings := v.serveOllama(t, "engine")
				a := v.run(t, "a", settings)
				b := v.run(t, "b", settings)
				after := func(d time.Duration, wantMinute, wantTen string) {
					t.Helper()
					time.Sleep(d)
					if minute, ten := missingAt(t, a); minute != wantMinute || ten != wantTen {
						t.Errorf("after another %v, the last minute lacks %s and ten minutes %s, want %s and %s", d, minute, ten, wantMinute, wantTen)
					}
				}
				after(15*time.Second, notInMinute, notInTen)
				if c.killed {
					v.network.Host("b").Kill()
				} else {
					b.Stop()
					if err := b.WaitForEnd(t); err != nil {
						t.Fatal(err)
					}
				}
				if c.restarts {
					v.run(t, "b", settings)
				}
				after(30*time.Second, inMinute, inTen)
				after(time.Minute, c.afterAMinute, inTen)
				after(10*time.Minute, notInMinute, notInTen)
			})
		})
	}
}

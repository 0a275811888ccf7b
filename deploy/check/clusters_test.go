package check

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// alive is how many members the node behind an admin API at 127.0.0.1 or 127.0.0.N sees
// alive, as a program in the place is told.
func (p place) alive(t *testing.T, admin string) (n int) {
	t.Helper()
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DialContext: p.dial, DisableKeepAlives: true}}
	answer, err := client.Get("http://" + admin + "/cluster/status")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	var status struct{ Members []struct{ State string } }
	if err := json.NewDecoder(io.LimitReader(answer.Body, 1<<20)).Decode(&status); err != nil {
		t.Fatal(err)
	}
	for _, m := range status.Members {
		if m.State == "alive" {
			n++
		}
	}
	return n
}

// Each start of several nodes that the documentation shows makes one cluster of them. Those
// for three hosts run on three addresses of one.
func TestDocumentedNodesFindEachOther(t *testing.T) {
	node, _ := twoPlaces(t)
	for _, address := range []string{"10.0.0.3", "10.0.0.4"} {
		if err := ip("-n", node.name, "addr", "add", address+"/24", "dev", "eth0"); err != nil {
			t.Fatal(err)
		}
	}
	dir, all := setUps(t)
	shown := make(map[string]*setUp)
	for _, s := range all {
		shown[s.name] = s
	}
	hosts := func(s *setUp) string {
		var nodes []string
		for i, address := range []string{nodeAddress, "10.0.0.3", "10.0.0.4"} {
			command := s.joined
			if i == 0 {
				command = s.commands[0]
			}
			own := strings.NewReplacer("gw-2", fmt.Sprintf("gw-%d", i+1), "0.0.0.0:", address+":",
				"--join 10.0.0.2", "--join 10.0.0.3", "--join 10.0.0.3", "--join 10.0.0.4")
			nodes = append(nodes, fmt.Sprintf("%s --admin 127.0.0.%d:8081", own.Replace(command), i+1))
		}
		return strings.Join(nodes, " &\n")
	}
	for name, command := range map[string]string{
		"first cluster": hosts(shown["first cluster"]), "compose": strings.Join(shown["compose, for other containers"].commands, " &\n"),
	} {
		t.Run(name, func(t *testing.T) {
			defer node.start(t, 3, dir, command+"\nwait")()
			for end := time.Now().Add(30 * time.Second); node.alive(t, "127.0.0.1:8081") != 3; time.Sleep(50 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatalf("%d members are alive, want 3, of\n%s", node.alive(t, "127.0.0.1:8081"), command)
				}
			}
		})
	}
}

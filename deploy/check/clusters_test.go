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
		nodes := []string{s.commands[0]}
		for i, address := range []string{"10.0.0.3", "10.0.0.4"} {
			own := strings.NewReplacer("gw-3", fmt.Sprintf("gw-%d", i+3), "0.0.0.0:", address+":")
			nodes = append(nodes, fmt.Sprintf("%s --admin 127.0.0.%d:8081", own.Replace(s.joined), i+2))
		}
		return strings.Join(nodes, " &\n")
	}
	for name, c := range map[string]struct{ command, admin string }{
		"joined nodes": {hosts(shown["`kvca init`, where TLS ends at nginx"]), "127.0.0.2:8081"},
		"compose":      {strings.Join(shown["compose, for other containers"].commands, " &\n"), "127.0.0.1:8081"},
	} {
		t.Run(name, func(t *testing.T) {
			defer node.start(t, 3, dir, c.command+"\nwait")()
			for end := time.Now().Add(30 * time.Second); node.alive(t, c.admin) != 3; time.Sleep(50 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatalf("%d members are alive, want 3, of\n%s", node.alive(t, c.admin), c.command)
				}
			}
		})
	}
}

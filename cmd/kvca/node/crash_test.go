package node

import (
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"
)

func TestRequestThatCrashedEnginesIsRefusedAtAnotherNode(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, cluster virtualCluster) {
		settings := "backend:\n"
		for i := range 4 {
			host := cluster.network.Host(fmt.Sprint("engine-", i))
			port, err := host.Listen(80)
			if err != nil {
				t.Fatal(err)
			}
			var crashed atomic.Bool
			engine := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodPost || crashed.Load() {
					crashed.Store(true)
					w.WriteHeader(http.StatusInternalServerError)
				}
			})}
			go engine.Serve(port)
			t.Cleanup(func() { engine.Close() })
			settings += fmt.Sprintf("- {url: 'http://%s', models: [m]}\n", host.IP())
		}
		nodes := []*configured{cluster.run(t, "a", settings), cluster.run(t, "b", settings)}
		time.Sleep(5 * time.Second)
		var statuses []int
		for _, n := range append(nodes, nodes[0]) {
			time.Sleep(15 * time.Second) // health checks find the crashed engines
			resp, _ := n.Chat(t, `{"model":"m","messages":[{"role":"user","content":"fatal"}]}`)
			statuses = append(statuses, resp.StatusCode)
		}
		if !slices.Equal(statuses, []int{500, 500, 400}) {
			t.Errorf("the nodes answered %v, want 500, 500 and 400", statuses)
		}
	})
}

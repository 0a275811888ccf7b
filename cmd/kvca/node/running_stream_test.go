package node

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/proxy/status/requestlog"
)

func TestStreamHasTheSameMainDelayWhileItRunsAndAfterwards(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(engine.Profile8B, "gpu")
		n := f.start("backend: [$gpu]")
		send := func(word string, words int) {
			const body = `{"model":"sim","stream":true,"max_tokens":1000,"prompt":%q}`
			f.postTo(n.ClientURL()+"/v1/completions", fmt.Sprintf(body, strings.Repeat(word, words)))
		}
		send("pace", 1000) // the node learns the model's usual time per token
		var client sync.WaitGroup
		defer client.Wait()
		client.Go(func() { send("long", 30_000) })
		seen := make(map[string]bool)
		for isRunning := true; isRunning; {
			time.Sleep(300 * time.Millisecond)
			var list requestlog.List
			f.must(json.Unmarshal(getAdmin(n.Node, "/requests?search=sim&limit=1").Body.Bytes(), &list))
			r := list.Requests[0]
			isRunning = r.Stage != ""
			seen[r.Timeline[len(r.Timeline)-1].Stage] = true
			if r.MainDelay != "prefill" {
				f.Fatalf("the main delay is %s in %+v", r.MainDelay, r)
			}
		}
		if len(seen) != 2 || !seen["prefill"] || !seen["decode"] {
			f.Errorf("it was seen in the stages %v", seen)
		}
	})
}

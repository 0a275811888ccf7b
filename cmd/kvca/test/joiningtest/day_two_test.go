package joiningtest

import (
	"net/http"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/proxy/status/requestlog"
)

func TestAnyNodeReportsAKeysLastUseOnAnotherNode(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		keys := settings{"tenants": []settings{{"name": "acme", "keys": []settings{
			{"hash": nodetest.KeyHash("old"), "note": "old"}, {"hash": nodetest.KeyHash("new"), "note": "new"}, {"hash": nodetest.KeyHash("spare"), "note": "spare"},
		}}}}
		source := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.write("keys.yaml", keys)})
		joined := w.startReady("b", nil)
		used := make(map[string]time.Time)
		for name, g := range map[string]*gateway{"old": joined, "new": source} {
			time.Sleep(time.Minute)
			used[name] = time.Now().Truncate(time.Second)
			g.wantChat(name, "m", http.StatusOK)
		}
		var list node.KeyList
		source.admin(http.MethodGet, "/keys", &list)
		if len(list.Keys) != 3 || list.MissingNodes != nil {
			t.Fatalf("%+v", list)
		}
		for _, k := range list.Keys {
			var found requestlog.List
			joined.admin(http.MethodGet, "/requests?key="+k.Fingerprint, &found)
			if !k.LastUsed.Equal(used[k.Note]) || (found.Matched == 1) == used[k.Note].IsZero() {
				t.Errorf("%+v has %d requests, want its last use at %v", k, found.Matched, used[k.Note])
			}
		}
		joined.kill()
		time.Sleep(10 * time.Second)
		if source.admin(http.MethodGet, "/keys", &list); len(list.MissingNodes) != 1 {
			t.Errorf("the dead node is not named: %+v", list)
		}
	})
}

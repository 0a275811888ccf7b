package accounting

import (
	"fmt"
	"testing"
	"time"

	"kvca/proxy/status/observe"
)

func TestAScriptThatInventsUserNamesIsListedByItsKey(t *testing.T) {
	b := NewBook()
	for i := range 10 * maxUsers {
		b.Count(Request{Record: &observe.Record{Began: time.Now(), Status: 429, Tenant: "devs", Key: "5c1e09b7", KeyNote: "script", User: fmt.Sprint(i)}})
	}
	peer := NewBook().Overview(map[string][]byte{"a": b.Report()})
	if first := peer.Users[0]; len(peer.Users) != listedUsers || first.Name() != "script" || first.Refused != 10*maxUsers-maxUsers/2 {
		t.Errorf("a peer lists %+v", peer.Users)
	}
}

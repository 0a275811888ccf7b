package joiningtest

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

// reply is what a client has got, and after how long.
type reply struct {
	status int
	text   string
	took   time.Duration
}

// send begins a chat, and returns a second later.
func (g *gateway) send(key, body string) <-chan reply {
	answered, began := make(chan reply, 1), time.Now()
	go func() {
		status, text := g.call(http.MethodPost, nodetest.ClientPort+chatPath, key, strings.NewReader(body))
		answered <- reply{status, text, time.Since(began)}
	}()
	time.Sleep(time.Second)
	return answered
}

func TestWaitingRequestsEndWithTheirKey(t *testing.T) {
	for _, node := range []string{"a", "b"} {
		t.Run(node, func(t *testing.T) {
			inWorld(t, 17, func(w *world) {
				acme := settings{"name": "acme", "keys": []any{
					nodetest.KeyHash("acme"), settings{"hash": nodetest.KeyHash("expiring"), "expires": time.Now().Add(13 * time.Second).Format(time.RFC3339)},
				}}
				leaked := settings{"name": "leaked", "keys": []string{nodetest.KeyHash("leaked")}}
				keys := w.write("keys.yaml", settings{"tenants": []settings{acme, leaked}, "anonymous": settings{}})
				w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": keys, "max_active": 1, "stream_keepalive": "1s", "queue_wait": "1m"})
				w.startReady("b", nil)
				g := w.nodes[node]

				running := g.send(nodetest.Key("leaked"), chatBody("m", slowly))
				stream := g.send(nodetest.Key("leaked"), `{"stream":true,`+chatBody("m", "stream")[1:])
				refused := map[string]<-chan reply{
					"revoked": g.send(nodetest.Key("leaked"), chatBody("m", "revoked")), "anonymous": g.send("", chatBody("m", "anonymous")),
					"expired": g.send(nodetest.Key("expiring"), chatBody("m", "expired")),
				}
				innocent := g.send(nodetest.Key("acme"), chatBody("m", "innocent"))
				w.write("keys.yaml", settings{"tenants": []settings{acme}})

				for name, answered := range refused {
					if r := <-answered; r.status != 401 || r.took > 9*time.Second {
						t.Errorf("the %s request got %+v, want 401 before the engine is free", name, r)
					}
				}
				w.wantIn("the stream behind keep-alives", (<-stream).text, "data: ", "invalid_api_key")
				if first, last, visits := <-running, <-innocent, w.takeVisits(); first.status != 200 || last.status != 200 || len(visits) != 2 {
					t.Errorf("the running request got %+v, the innocent one %+v, and the engine %+v", first, last, visits)
				}
			})
		})
	}
}

func TestRequestIsNotRetriedAfterItsKeyIsRevoked(t *testing.T) {
	inWorld(t, 18, func(w *world) {
		a := w.startReady("a", settings{"backend": w.engines("e1", "e2"), "keys_file": w.keys("acme", "leaked")})
		answered := a.send(nodetest.Key("leaked"), chatBody("m", slowly+" and "+inVain))
		w.keys("acme")
		if r, visits := <-answered, w.takeVisits(); r.status != 401 || len(visits) != 1 {
			t.Errorf("the client got %+v, and the engines %+v", r, visits)
		}
	})
}

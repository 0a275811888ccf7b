package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestCommandFailsForEnginesOfItsModelThatOnlyAPeerHas(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	engineOf := func(model string) string {
		e := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"data":[{"id":%q}]}`, model) }))
		t.Cleanup(e.Close)
		return e.URL
	}
	anyPort, shared := []string{"127.0.0.1:0"}, "shared="+engineOf("m")
	others := simtest.WriteFile(t, "backends.yaml", "- {id: of-other-model, url: "+engineOf("other")+"}\n")
	full := run(t, map[string][]string{
		"simulate": {"0"}, "backend": {shared, "extra=" + engineOf("m")}, "discover": {"file:" + others}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort,
	})
	partial := run(t, map[string][]string{
		"simulate": {"0"}, "backend": {shared}, "node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {full.GossipAddress()},
	})
	update := func(r *running) *httptest.ResponseRecorder {
		answer := httptest.NewRecorder()
		r.health.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, "/update_weights_from_disk?model=m", strings.NewReader("{}")))
		return answer
	}
	awaitCondition(t, "a failure for the peer's engine alone", func() bool {
		answer := update(partial)
		text := answer.Body.String()
		return answer.Code == http.StatusBadGateway && strings.Contains(text, "1 of 2 engines") && strings.Contains(text, `"backend":"extra"`)
	})
	awaitCondition(t, "a success at the node that has both", func() bool { return update(full).Code == http.StatusOK })
}

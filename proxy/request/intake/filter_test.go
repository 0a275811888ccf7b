package intake

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/state/cbr"
)

func TestTenantsTurnIsEditedInItsOwnBuffer(t *testing.T) {
	for _, size := range []int{400_000, 2 * maxPooledBuffer} {
		text := strings.Repeat("x", size)
		sent := `{"model":"m","priority":1,"system":"Time: 9\n` + text + `"}`
		call := Call{Config: new(setup.ActiveConfig), Caller: Caller{Tenant: &tenant.Tenant{Name: "a", CacheSalt: "s"}}}
		call.Config.MaxBodyBytes = 1 << 30
		call.Config.SteeringRules = call.Config.Steering.Rules()
		call.Config.DropSystemLines = []string{"Time:"}
		call.Client.Request = httptest.NewRequest(http.MethodPost, "/", strings.NewReader(sent))
		call.Client.Endpoint = &setup.Endpoint{CBR: cbr.Messages}
		body := &call.Body
		body.budget = &bodyBudget{limit: 1 << 30}
		if err := body.readUpload(call.Config, http.NewResponseController(httptest.NewRecorder()), call.Client.Request); err != nil {
			t.Fatal(err)
		}
		first := &body.Data[0]
		if err := errors.Join(call.filterBody(), body.ReplaceModel([2]int{9, 12}, []byte(`"its real and much longer name"`))); err != nil {
			t.Fatal(err)
		}
		body.AskForUsage(false, false)
		got := strings.Replace(string(body.Data), text, "TEXT", 1)
		if want := `{"model":"its real and much longer name","system":"TEXT","cache_salt":"s","stream_options":{"include_usage":true}}`; got != want {
			t.Errorf("got %.200s, want %s", got, want)
		}
		if &body.Data[0] != first {
			t.Errorf("%d bytes were copied", size)
		}
		body.Release()
	}
}

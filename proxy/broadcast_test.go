package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
)

func TestCommandNamesTheEnginesThatOnlyPeersHave(t *testing.T) {
	longtest.SkipIfShort(t)
	const weights, flush = "/update_weights_from_disk", "/flush_cache"
	far := control.PeerBackend{Node: "gw-2", ID: "far", URL: "http://far"}
	ofOther := control.PeerBackend{Node: "gw-2", ID: "far", URL: "http://far", Models: []string{"other"}}
	for name, c := range map[string]struct {
		peers   []control.PeerBackend
		pending bool
		target  string
		status  int
		word    string
	}{
		"the same fleet":         {[]control.PeerBackend{{ID: "a", URL: "http://localhost"}, {ID: "alias", URL: "http://A:80/"}}, false, weights, 200, `"total_workers":1`},
		"one more, at two peers": {[]control.PeerBackend{far, far}, false, weights, 502, "1 of 2"},
		"it is named":            {[]control.PeerBackend{far}, false, flush + "?model=m", 502, `"backend":"far","worker":"http://far","node":"gw-2"`},
		"this node's only":       {[]control.PeerBackend{far}, true, weights + "?local=true", 200, `"total_workers":1`},
		"another model's":        {[]control.PeerBackend{ofOther}, false, weights, 200, `"total_workers":1`},
		"another model's, named": {[]control.PeerBackend{ofOther}, false, flush + "?model=m", 200, `"total_workers":1`},
		"for every model":        {[]control.PeerBackend{ofOther}, false, flush, 502, `"workers_flushed":1`},
		"a peer's list is late":  {nil, true, flush, 502, "1 of 1 engines. First failure: another node has not listed its engines"},
	} {
		inBothDoors(t, name, func(f *virtualFleet) {
			f.openOperatorPorts()
			own := f.add("a", chatAnswer)
			client := f.http // which reaches only the data plane, if there is one
			f.http = &http.Client{Transport: &http.Transport{DialContext: f.dialFrom("client"), DisableKeepAlives: true}}
			f.want(f.request("POST", "http://admin"+c.target, "{}"), c.status, c.word)
			f.http = client
			if r := f.ask(c.target, "{}"); r.status != c.status || strings.Contains(r.text, "far") || strings.Contains(r.text, "gw-2") {
				f.Errorf("a client got %v: want status %d, and no name", r, c.status)
			}
			if own.served.Load() != 2 {
				f.Errorf("the node's own engine got %d of 2 commands", own.served.Load())
			}
		}, with(func(r *rigConfig) {
			r.Paths = []string{weights, flush}
			r.PeerBackends = func() ([]control.PeerBackend, bool) { return c.peers, !c.pending }
		}))
	}
}

func TestCommandForAModelNamesEnginesWhoseModelsAreUnknown(t *testing.T) {
	for name, c := range map[string]struct {
		path   string
		answer http.HandlerFunc
		status int
	}{
		"it is loading":    {"/health", status(503), 502},
		"its list fails":   {"/v1/models", status(500), 502},
		"it has no models": {"/v1/models", answersJSON(`{"data":[]}`), 200},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.openOperatorPorts()
			f.add("a", chatAnswer)
			late := f.start("late", chatAnswer)
			late.route("/v1/models", status(503))
			late.route(c.path, c.answer)
			f.register(backend.Config{ID: "late"})
			r := f.request("POST", "http://admin/update_weights_from_disk?model=m", "{}")
			if !r.has(c.status) || strings.Contains(r.text, `"backend":"late"`) != (c.status != 200) || late.served.Load() > 0 {
				f.Errorf("%v: want status %d; the engine got %d commands", r, c.status, late.served.Load())
			}
		})
	}
}

func TestTenantLoadsAndUnloadsOnlyItsOwnAdapters(t *testing.T) {
	longtest.SkipIfShort(t)
	paths := map[string][]string{
		"vllm":   {"/v1/load_lora_adapter", "/v1/unload_lora_adapter"},
		"sglang": {"/load_lora_adapter", "/unload_lora_adapter", "/load_lora_adapter_from_tensors"},
	}
	for owner, commands := range paths {
		inBothDoors(t, owner, func(f *virtualFleet) {
			card := `,{"id":%q,"parent":"m","root":"/adapters/%[1]s","owned_by":"` + owner + `"}`
			e := f.addListing("a", `{"id":"m"}`+fmt.Sprintf(card, "acme-sql")+fmt.Sprintf(card, "globex-sql"), chatAnswer)
			for _, c := range []struct {
				key, query, body string
				allowed          bool
			}{
				{"acme", "", `{"lora_name":"acme-sql"}`, true},
				{"acme", "?model=m", `{"lora_name":"acme-new","lora_path":"/adapters/new"}`, true},
				{"acme", "", `{"lora_name":"acme-copy","lora_path":"/adapters/acme-sql"}`, true},
				{"all", "", `{"lora_name":"globex-sql"}`, true},
				{"under-base", "", `{"lora_name":"acme-new"}`, owner == "sglang"},
				{"under-base", "", `{"lora_name":"globex-sql"}`, false},
				{"under-base", "?model=m:acme-sql", `{"lora_name":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"acme-sql","lora_\u006eame":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"m","lora_path":"/adapters/new"}`, false},
				{"acme", "", `{"lora_name":"acme-stolen","lora_path":"/adapters/x/../globex-sql/"}`, false},
				{"acme", "", `{"lora_name":["acme-sql"]}`, false},
				{"acme", "", `{"lora_int_id":2}`, false},
				{"acme", "?lora_name=globex-sql", ``, false},
			} {
				for _, path := range commands {
					before := e.served.Load()
					r := f.ask(path+c.query, c.body, "Authorization", c.key)
					if reached := e.served.Load() > before; reached != c.allowed || (r.status == 200) != c.allowed {
						f.Errorf("%s, %s%s %s: %v; want it allowed: %t", c.key, path, c.query, c.body, r, c.allowed)
					}
				}
			}
		}, with(func(c *rigConfig) {
			c.Paths = commands
			c.Tenants = people{
				"acme": {Name: "acme", Models: []string{"m", "acme-*"}}, "under-base": {Name: "under-base", Models: []string{"m", "m:acme-*"}}, "all": {Name: "all"},
			}
		}))
	}
}

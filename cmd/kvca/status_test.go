package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// fakeAdminAPI starts an admin API that gives the same response to every request.
func fakeAdminAPI(t *testing.T, status int, text string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, text)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

// cancelling ends a context when it is first written to.
type cancelling struct {
	bytes.Buffer
	cancel func()
}

func (c *cancelling) Write(p []byte) (int, error) {
	c.cancel()
	return c.Buffer.Write(p)
}

func TestStatusTable(t *testing.T) {
	admin := fakeAdminAPI(t, http.StatusOK, `{"node":"gw-1","cluster":"kvca","version":"1.2.3","ready":true,
		"members":[{"name":"gw-1","address":"10.0.0.1:7946","state":"alive","ready":true,"boot":"x","lag_ms":0,"dirty":false,
				"version":"1.2.3","link":"self","rtt_ms":0,"owned":1,"held":0,"client":"10.0.0.1:8080","admin":"10.0.0.1:8081","differs":""},
			{"name":"gw-2","address":"10.0.0.2:7946","state":"suspect","ready":false,"boot":"y","lag_ms":12.4,"dirty":true,
				"link":"down","rtt_ms":0.31,"owned":1,"held":2,"client":"10.0.0.2:8080","admin":"10.0.0.2:8081","differs":""},
			{"name":"gw-3","address":"10.0.0.3:7946","state":"alive","ready":true,"boot":"z","lag_ms":3,"dirty":false,
				"version":"1.3.0","link":"up","rtt_ms":0.12,"owned":0,"held":0,"client":"10.0.0.3:8080","admin":"10.0.0.3:8081","differs":"policy cost there, two-phase here"}],
		"backends":[{"id":"gpu-1","url":"http://10.1.0.1:8000","learned":false,"models":["a","b"],"health":"healthy",
				"peers":{"gw-3":"healthy","gw-2":"unhealthy"},"owner":"gw-2","generation":1,
				"active":3,"novel_blocks":40,"running":2,"waiting":1,"kv_usage":0.25,
				"last_minute":{"answers":90,"errors":2,"cached_share":0.82,"ttft_ms":140.2,"tpot_ms":null,"answer_ms":2800}},
			{"id":"gpu-2","url":"http://10.1.0.2:8000","learned":true,"models":["a"],"health":"draining","peers":{},"owner":"gw-1","generation":4},
			{"id":"gpu-3","url":"http://10.1.0.3:8000","models":[],"health":"unhealthy","standing":"unhealthy","last_error":"health check answered 404","owner":"gw-1"},
			{"id":"gpu-4","url":"http://10.1.0.4:8000","models":["a"],"health":"healthy","standing":"broken","owner":"gw-1"}],
		"findings":[{"kind":"slow_engine","backend":"gpu-1","problem":"gpu-1 is slow.","cost":"That costs.","advice":"Drain it."}],"last_minute_lacks":["gw-2"],
		"usage":{"total":{"requests":412,"failed":2,"running":24,"waiting":52,"longest_wait_s":130.4},
			"tenants":[{"name":"batch","requests":22,"failed":2,"refused":7,"prompt_tokens":1200000,"output_tokens":34000,"cached_share":0.02,"waiting":52,"longest_wait_s":130.4,"share":0.75},
				{"name":"chat","requests":390,"prompt_tokens":81000,"estimated_tokens":500,"cached_share":0.81,"first_token_p90_ms":1210,"share":0.25}],
			"models":[{"name":"meta-llama/Llama-3.1-8B-Instruct","requests":412,"failed":2,"refused":7,"prompt_tokens":1281000,"first_token_p90_ms":1210,"waiting":52,"share":1}]},
		"block_map":{"blocks":5,"locations":7,"bytes":88080384,"max_bytes":100663296,"expired":1,"evicted":2,"full":true},
		"queue":{"waiting":6},"reservations":{"held":3,"granted":10,"refused":1,"degraded":2},"divergence":{"gw-2":40,"gw-3":0}}`)
	out, errs, code := kvca(t, "", "status", "--admin", admin)
	if code != 0 {
		t.Fatal(errs)
	}
	golden(t, "testdata/status.txt", out)
	t.Setenv("COLUMNS", "80")
	out, _, _ = kvca(t, "", "status", "--details", "--admin", admin)
	golden(t, "testdata/status_details.txt", out)
	out, _, code = kvca(t, "", "status", "--json", "--admin", strings.TrimPrefix(admin, "http://"))
	if code != 0 || !json.Valid([]byte(out)) {
		t.Errorf("code %d, output %q", code, out)
	}
}

func TestWatchEndsWithItsContext(t *testing.T) {
	admin := fakeAdminAPI(t, http.StatusOK, `{"node":"gw-1"}`)
	ctx, cancel := context.WithCancel(bounded(t))
	out := &cancelling{cancel: cancel}
	err := newApp(strings.NewReader(""), out, io.Discard).RunContext(ctx, []string{"kvca", "status", "--watch", "--admin", admin})
	if err != nil || !strings.Contains(out.String(), "gw-1") {
		t.Errorf("error %v, output %q", err, out)
	}
}

func TestNodeThatAnswersWithAnError(t *testing.T) {
	admin := fakeAdminAPI(t, http.StatusServiceUnavailable, `{"error":{"message":"No backend is left.","type":"server_error","param":null,"code":"no_backend"}}`)
	for _, command := range []string{"status", "explain"} {
		_, errs, code := kvca(t, "{}", command, "--admin", admin)
		if code != 1 || errs != "kvca: "+command+": the node returned 503 Service Unavailable: No backend is left.\n" {
			t.Errorf("code %d, errors %q", code, errs)
		}
	}
}

func TestNodeThatIsNotThere(t *testing.T) {
	_, errs, code := kvca(t, "", "status", "--admin", "http://127.0.0.1:1")
	if code != 1 || !strings.Contains(errs, "127.0.0.1:1") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestCommandsQueryARunningNode(t *testing.T) {
	r := run(t, simulated)
	r.Chat(t, conversation(4000, false))
	out, errs, code := kvca(t, conversation(4000, true), "explain", "--admin", r.AdminURL())
	for _, want := range []string{"reason   hit", "policy   cost", "CANDIDATE", "sim-0", "sim-1", "chosen"} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("explain: no %q in %q, errors %q", want, out, errs)
		}
	}
	out, errs, code = kvca(t, conversation(4000, true), "explain", "--admin", r.AdminURL(), "--json")
	if code != 0 || !json.Valid([]byte(out)) {
		t.Errorf("explain --json: %q, errors %q", out, errs)
	}
	out, errs, code = kvca(t, "", "status", "--admin", r.AdminURL())
	for _, want := range []string{"All is well: 2 backends, 1 node.", "MODEL  REQUESTS", "MEMBER", "alive", "sim-0", "healthy"} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("status: no %q in %q, errors %q", want, out, errs)
		}
	}
	_, errs, code = kvca(t, `{"model":"none"}`, "explain", "--admin", r.AdminURL())
	if code != 1 || !strings.Contains(errs, "404") || !strings.Contains(errs, "does not exist") {
		t.Errorf("explain of an unknown model: code %d, errors %q", code, errs)
	}
}

func TestDrawingAgainDoesNotClearTheScreen(t *testing.T) {
	var out bytes.Buffer
	err := onScreen(&out, func() error { return draw(&out, []string{"one", "two"}) })
	if want := enterScreen + home + "one" + restOfLine + "\r\n" + "two" + restOfLine + restBelow + leaveScreen; err != nil || out.String() != want {
		t.Errorf("%v, drew %q, want %q", err, out.String(), want)
	}
}

func TestStatusFailsOnlyFromTheLevelThatIsAskedFor(t *testing.T) {
	for level, want := range map[string][4]int{"well": {0, 0, 0, 1}, "warning": {0, 0, 1, 1}, "fault": {0, 1, 1, 1}} {
		admin := fakeAdminAPI(t, http.StatusOK, `{"node":"a","summary":{"level":"`+level+`"}}`)
		var got [4]int
		for i, flag := range []string{"--details", "--fail-on=fault", "--fail-on=warning", "--fail-on=mistyped"} {
			_, _, got[i] = kvca(t, "", "status", "--admin", admin, flag)
		}
		if got != want {
			t.Errorf("%s: the exit codes are %v, want %v", level, got, want)
		}
	}
}

func TestBackendsFitEightyColumnsAndIdleOnesHaveNoLimit(t *testing.T) {
	t.Setenv("COLUMNS", "80")
	admin := fakeAdminAPI(t, http.StatusOK, `{"node":"a","backends":[{"id":"gpu-1","health":"healthy","room":{"limit":"slots"}},
		{"id":"gpu-2","health":"healthy","active":9,"kv_usage":1,"room":{"limit":"time_per_token","full":true},"last_minute":{"ttft_ms":225,"tpot_ms":49.9}}]}`)
	if out, _, _ := kvca(t, "", "status", "--admin", admin); strings.Count(out, "BACKEND") != 1 || strings.Contains(out, "slots") {
		t.Error(out)
	}
}

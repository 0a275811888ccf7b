package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
)

func TestSummaryIncludesTheErrorsThatAPeersClientsGot(t *testing.T) {
	const well, lacks = "All is well", " requests got no complete response in the last minute, most often "
	var (
		whole    = &observe.Record{Status: 200, Attempts: 1, End: observe.EndWhole}
		left     = &observe.Record{Status: 200, Attempts: 1, Abandoned: true}
		aborted  = &observe.Record{Status: 200, Attempts: 1, End: observe.EndAborted}
		event    = &observe.Record{Status: 200, Attempts: 1, End: observe.EndRefused}
		tooLong  = &observe.Record{Status: 400, Attempts: 1}
		noModel  = &observe.Record{Status: 404, Code: "model_not_found"}
		noPath   = &observe.Record{Status: 404, Code: "not_found", Endpoint: "other"}
		wrongKey = &observe.Record{Status: 401, Code: "invalid_api_key"}
	)
	type got map[*observe.Record]int
	for name, c := range map[string]struct {
		got  got
		want string
	}{
		"a wrong model":             {got{noModel: 200}, "Fault: 200 of 200" + lacks + "model_not_found (200)"},
		"a few clients leave":       {got{whole: 96, left: 4}, well},
		"many leave":                {got{whole: 90, left: 6, tooLong: 4}, "Warning: 10 of 100" + lacks + "client_left (6)"},
		"one leaves a quiet node":   {got{left: 1}, well},
		"engines refuse":            {got{whole: 1, tooLong: 3}, "Warning: 3 of 4" + lacks + "engine_400 (3)"},
		"engines refuse in streams": {got{event: 3}, "Fault: 3 of 3" + lacks + "engine_error_event (3)"},
		"aborts":                    {got{whole: 5, aborted: 5}, "Warning: 5 of 10" + lacks + "request_aborted (5)"},
		"stray clients":             {got{whole: 60, wrongKey: 30, noPath: 10}, well},
		"a stray at a quiet node":   {got{wrongKey: 6}, well},
		"strays hide nothing":       {got{whole: 50, wrongKey: 40, left: 4}, "Warning: 4 of 54" + lacks + "client_left (4)"},
		"most keys are wrong":       {got{whole: 10, wrongKey: 30}, "Warning: 30 of 40" + lacks + "invalid_api_key (30)"},
	} {
		peer, s := accounting.NewBook(), calmStatus()
		for record, n := range c.got {
			record.Began = time.Now()
			for range n {
				peer.Count(accounting.Request{Record: record, Computes: true})
			}
		}
		s.Usage = accounting.NewBook().Overview(map[string][]byte{"gw-2": peer.Report()})
		if text := Summarize(s).Text; !strings.HasPrefix(text, c.want) {
			t.Errorf("%s: got %q, want %q", name, text, c.want)
		}
	}
}

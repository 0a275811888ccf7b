package clusterstatus

import (
	"fmt"
	"strings"
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/status/accounting"
	stats "kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/state"
)

func calmStatus() *Status {
	return &Status{
		Node: "gw-1", Ready: true,
		Members:  []state.Member{{Name: "gw-1", State: "alive", Link: "self"}, {Name: "gw-2", State: "alive", Link: "up"}},
		Backends: []BackendStatus{{Status: backend.Status{ID: "gpu-1", Health: "healthy", Breaker: "closed"}}},
		Usage: &accounting.Overview{
			Tenants: []accounting.Row{{Name: "batch"}, {Name: "chat"}}, Models: []accounting.Row{{Name: "m"}}, Total: accounting.Row{Requests: 1000},
		},
	}
}

func waitFor(seconds float64) func(*Status) {
	return func(s *Status) {
		for _, row := range []*accounting.Row{&s.Usage.Tenants[0], &s.Usage.Models[0], &s.Usage.Total} {
			row.Waiting = 52
			row.LongestWait = seconds
		}
	}
}

func TestSummaryReportsTheWorstProblem(t *testing.T) {
	const well = "All is well: 1 backend, 2 nodes."
	for name, c := range map[string]struct {
		change func(*Status)
		want   string
	}{
		"calm":             {func(*Status) {}, well},
		"a short wait":     {waitFor(9), well},
		"a long wait":      {waitFor(130), "Warning: 52 requests waiting, for up to 130 s: batch"},
		"a node that left": {func(s *Status) { s.Members[1].State = "left" }, "All is well: 1 backend, 1 node."},
		"a dead node":      {func(s *Status) { s.Members[1].State = "dead" }, "Fault: gw-2 is dead"},
		"a dead node and a wait": {func(s *Status) {
			waitFor(130)(s)
			s.Members[1].State = "dead"
		}, "Fault: gw-2 is dead (1 of 2 problems)"},
		"a wait without tenants": {func(s *Status) {
			waitFor(10)(s)
			s.Usage.Tenants = []accounting.Row{{Name: accounting.NoTenant, LongestWait: 10}}
		}, "Warning: 52 requests waiting, for up to 10 s: m"},
		"streams that wait in an engine": {func(s *Status) {
			s.Backends[0].Waiting = 40
			s.Backends[0].LastMinute.TTFT = new(25e3)
		}, "Warning: 40 requests waiting inside engines, for about 25 s: gpu-1"},
		"other answers that wait in an engine": {func(s *Status) {
			s.Backends[0].Waiting, s.Backends[0].Running = 24, 8
			s.Backends[0].LastMinute.Answer = new(40e3)
		}, "Warning: 24 requests waiting inside engines, for about 30 s: gpu-1"},
		"long prefills without a wait": {func(s *Status) { s.Backends[0].LastMinute.TTFT = new(25e3) }, well},
		"a few failures":               {func(s *Status) { s.Usage.Total.Failed = 9 }, "Warning: 9 of 1000 requests failed in the last minute"},
		"failures of one backend": {func(s *Status) {
			s.Usage.Total.Failed = 8
			s.Backends[0].LastMinute.Errors = 8
		}, "Warning: 8 of 1000 requests failed in the last minute; most errors came from gpu-1"},
		"many failures":            {func(s *Status) { s.Usage.Total.Failed = 10 }, "Fault: 10 of 1000 requests failed in the last minute"},
		"an unhealthy backend":     {func(s *Status) { s.Backends[0].Health = "unhealthy" }, "Fault: 1 backend unhealthy: gpu-1"},
		"half a pair":              {func(s *Status) { s.Unpaired = []string{"m"} }, "Fault: 1 model without a pair of a prefill and a decode engine: m"},
		"a finding":                {func(s *Status) { s.Findings = []finding.Finding{{Kind: finding.SlowEngine}} }, "Warning: 1 finding: slow_engine"},
		"a good trial":             {func(s *Status) { s.Findings = []finding.Finding{{Kind: finding.BetterGroup}} }, well},
		"sessions that take turns": {func(s *Status) { s.Sessions.Models = []finding.ModelSessions{{Model: "m", Waiting: 2}} }, well},
		"a service that is not needed": {func(s *Status) {
			s.Discovery = []state.SourceStatus{{Source: "k8s://b", State: state.SourceMissing, Error: "no service"}}
		}, well},
		"lost events": {func(s *Status) { s.Index = kvlookup.Status{Lost: []string{"m"}} }, "Fault: the KV events for m have stopped: routing by the block map"},
		"no link to a slow node": {func(s *Status) {
			s.Members[1].Link = "down"
			s.SlowNodes = []string{"gw-2"}
		}, "Fault: gw-2 can't keep up with its work: see the finding slow_node (1 of 2 problems)"},
		"a good trial and a bad certificate": {func(s *Status) {
			s.Findings = []finding.Finding{{Kind: finding.InvalidCertificate}, {Kind: finding.BetterGroup}}
		}, "Fault: 2 findings: invalid_certificate, better_group"},
		"a quoted finding": {func(s *Status) {
			s.Findings = []finding.Finding{{Kind: finding.NotJoined, Problem: "gw-1 is alone."}}
		}, "Warning: gw-1 is alone"},
	} {
		s := calmStatus()
		c.change(s)
		got := Summarize(s)
		level, _, _ := strings.Cut(strings.TrimPrefix(strings.ToLower(c.want), "all is "), ":")
		if got.Text != c.want || got.Level != level || strings.Contains(fmt.Sprint(got.Problems), "firewall") {
			t.Errorf("%s: got %s, %q, want %q", name, got.Level, got.Text, c.want)
		}
	}
}

func TestSummaryClaimsNoGainFromAdmissionWhileTheFleetThrashes(t *testing.T) {
	for _, thrashes := range []bool{false, true} {
		s := calmStatus()
		s.Sessions.Models = []finding.ModelSessions{{Model: "m", Waiting: 2, Gain: 2, Overloaded: thrashes}}
		if got := fmt.Sprint(Summarize(s).Problems); strings.Contains(got, "Otherwise") == thrashes {
			t.Errorf("thrashes: %v; got %s", thrashes, got)
		}
	}
}

// Gossip takes a few seconds to notice a killed node, whose link breaks at once.
func TestSummaryDoesNotCallAPeerWithoutALinkAlive(t *testing.T) {
	s := calmStatus()
	s.Members[1].Link = "down"
	const want = "Fault: gw-2 has no link: if it still runs, check --link and the firewall"
	if got := Summarize(s).Text; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSummaryCountsTheProblemsThatItDoesNotList(t *testing.T) {
	s := calmStatus()
	for i := range 40 {
		s.Members = append(s.Members, state.Member{Name: fmt.Sprint("n", i), State: "dead"})
	}
	if got := Summarize(s); len(got.Problems) != 12 || got.Text != "Fault: n0 is dead (1 of 40 problems)" {
		t.Errorf("got %q with %d problems", got.Text, len(got.Problems))
	}
}

func TestNoteAsksForStreamOptionsOnlyIfTheGatewayAddsNone(t *testing.T) {
	minute := stats.Tally{stats.Answers: 20, stats.OutputTokens: 200, stats.SentTokens: 2000, stats.ComputedTokens: 500}
	for _, keeps := range []bool{false, true} {
		notes := engineNotes(&backend.Status{Engine: "ollama"}, &minute, keeps)
		if len(notes) != 1 || strings.Contains(notes[0], "include_usage") != keeps {
			t.Errorf("with --keep-stream-options=%v: %q", keeps, notes)
		}
	}
}

package main

import (
	"slices"
	"strings"
	"testing"
)

func TestOnlyListedDifferencesPass(t *testing.T) {
	const salt = "engine.body.cache_salt"
	withoutSalt := &change{
		reason: "One tenant needs no salt.", from: []string{"old"}, names: []string{"engine.body.*_salt"},
		where: func(x *exchange) bool { return x.setup.tenancy == oneTenant }, now: is(""),
	}
	for name, c := range map[string]struct {
		release     string
		tenancy     tenancy
		before, now record
		wantOutput  string
		wantError   bool
	}{
		"no difference":         {"other", oneTenant, record{salt: "a"}, record{salt: "a"}, "", false},
		"listed":                {"old", oneTenant, record{salt: "a"}, record{}, "intended (1): One tenant", false},
		"listed for another":    {"other", oneTenant, record{salt: "a"}, record{}, "DIFFERS: " + salt, true},
		"in another exchange":   {"old", severalTenants, record{salt: "a"}, record{}, "DIFFERS: " + salt, true},
		"with another value":    {"old", oneTenant, record{salt: "a"}, record{salt: "b"}, "DIFFERS: " + salt, true},
		"in another name":       {"old", oneTenant, record{salt: "a", "bill.lines": "1"}, record{}, "DIFFERS: bill.lines", true},
		"only in this version":  {"other", oneTenant, record{}, record{salt: "a"}, "release: absent", true},
		"listed and not caused": {"old", oneTenant, record{salt: "a"}, record{salt: "a"}, "DID NOT OCCUR: One tenant", true},
	} {
		t.Run(name, func(t *testing.T) {
			x := &exchange{setup: setup{dialect: dialects[0], tenancy: c.tenancy}, api: chat}
			v := judge([]outcome{{exchange: x, release: c.before, current: c.now}}, []*change{withoutSalt}, c.release)
			var output strings.Builder
			v.print(&output, false)
			if (v.err() != nil) != c.wantError || !strings.Contains(output.String(), c.wantOutput) {
				t.Errorf("got the error %v and %q, want an error: %t, and %q", v.err(), &output, c.wantError, c.wantOutput)
			}
		})
	}
}

// A script that its own engine rejects would be compared as an error on both sides, and so test nothing.
func TestEnginesServeTheirScripts(t *testing.T) {
	for _, d := range dialects {
		exchanges := drawExchanges(setup{dialect: d}, 1)
		records, err := replayDirectly(t.Context(), exchanges)
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range exchanges {
			r := records[x.id]
			isServed := r["client.status"] < "400" && r["client.body"] != "" && r["client.end"] == "complete" && r["engine.attempts"] == "1"
			if isServed == x.has(badRequest, fullQueue) {
				t.Errorf("[%v] got %v", x, r)
			}
		}
	}
}

func TestSeedDecidesTheTraffic(t *testing.T) {
	draw := func(seed uint64) (texts []string) {
		for _, x := range drawExchanges(setup{dialect: dialects[0]}, seed) {
			texts = append(texts, x.String()+string(x.request().body))
		}
		return texts
	}
	first := draw(1)
	if !slices.Equal(first, draw(1)) || slices.Equal(first, draw(2)) {
		t.Error("want the same exchanges for the same seed, and others for another seed")
	}
}

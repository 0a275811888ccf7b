package main

import (
	"strings"
	"testing"

	"kvca/router/plan"
)

func TestExplainListsTheTermsOfEachCost(t *testing.T) {
	d := plan.Decision{Candidates: []plan.Candidate{
		{Backend: "a", Eligible: true, Cost: 2100, Terms: plan.CostTerms{Queue: 100, Prefill: 200, Decode: 300, Session: 400, Loading: 500, Zone: 600}},
		{Backend: "b", Eligible: true},
		{Backend: "c", Why: "unhealthy"},
	}}
	const want = `
COST OF  QUEUE  PREFILL  DECODE  SESSION  LOADING  ZONE
a        100    200      300     400      500      600
b        0      0        0       0        0        0
`
	var out strings.Builder
	if err := writeDecision(&out, &d); err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("error %v, output:\n%s", err, &out)
	}
	out.Reset()
	d.Candidates = d.Candidates[1:]
	if err := writeDecision(&out, &d); err != nil || strings.Contains(out.String(), "COST OF") {
		t.Errorf("error %v, output without terms:\n%s", err, &out)
	}
}

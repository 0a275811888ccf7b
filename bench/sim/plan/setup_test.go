package plan

import (
	"fmt"
	"strings"
	"testing"

	"kvca/bench/sim/engine"
)

func TestBatchSpeedsAreParsedOrRejected(t *testing.T) {
	if list, err := ParseBatchSpeeds("16=61.2, 64x8000=4"); err != nil || list.String() != "16=61.2,64x8000=4.00" {
		t.Errorf("got %v, error %v", list, err)
	}
	for _, text := range []string{"16", "16=", "=4", "1=50", "16=0", "16=-1", "16=NaN", "16=Inf", "16=9ms", "16x=5", "16x0=5", "99999=5", "4=5,", strings.Repeat("4=5,", 40) + "4=5"} {
		if _, err := ParseBatchSpeeds(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestGivenBatchSpeedsSetTheGrowthWithoutRecordedTimes(t *testing.T) {
	r := openTable(t, steadyRows(0, 10, 1, 500, 20))
	cpu := engine.Profile70B
	cpu.PerSeq = cpu.DecodeStep / 2
	for _, truth := range append(engine.Profiles(), engine.ProfileDeepSeekV3Rank, cpu) {
		e := (&draw{truth: truth}).measuredSpeeds()
		e.BatchSpeeds = append(e.BatchSpeeds, BatchSpeeds{{Requests: 32, ContextTokens: 8000}}.on(&truth)...)
		f := mustFit(t, r, e)
		checkSteps(t, f.Config.Profile, truth, 0.06, 1, 8, 32, 64)
		if f.Sources.Growth != given || strings.Contains(fmt.Sprint(f.Notes), "--batch-speeds") {
			t.Errorf("%v: %q", f, f.Notes)
		}
	}
}

func TestAssumedOrImpossibleGrowthHasANote(t *testing.T) {
	r := openTable(t, steadyRows(0, 10, 1, 500, 20))
	for want, e := range map[string]Engines{
		"assumed to be dense": {},
		"not the sum of all":  {DecodeSpeed: 100, BatchSpeeds: BatchSpeeds{{Requests: 16, Speed: 900}}},
	} {
		if notes := fmt.Sprint(mustFit(t, r, e).Notes); !strings.Contains(notes, want) {
			t.Errorf("want %q in %s", want, notes)
		}
	}
}

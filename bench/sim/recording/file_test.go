package recording

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"kvca/proxy/status/observe/accesslog"
)

func TestMalformedRowDoesNotAffectOtherRows(t *testing.T) {
	good := strings.ReplaceAll(rows(midnight, 1.5, 10, 700, 10), "\n", ",\"a, b\"\n")
	later := strings.ReplaceAll(rows(midnight+100, 1.5, 5, 700, 10), "\n", ",\n") + strings.ReplaceAll(rows(midnight+200, 1.5, 5, 700, 10), "\n", ",\"c\"\n")
	for row, says := range map[string]string{
		"1799971250,700,10,\"two\n\nlines\"": "",
		`1799971250,700,10,27" monitor`:      "",
		`1799971250,700,10,"left open`:       "1 line (12) is skipped: damaged, as line 12: want its quotes in pairs",
		`1799971250,1,200,10,note`:           "1 line (12) is skipped: damaged, as line 12: it has 5 cells",
		`1799971250,#REF!,10,`:               `1 line (12) is skipped: damaged, as line 12: input_tokens is "#REF!"`,
		`1799971250,#N/A,10,`:                "1 line (12) is skipped: no prompt tokens",
		`Total,14000,200,`:                   `1 line (12) is skipped: damaged, as line 12: the time "Total"`,
	} {
		r := mustRead(t, "timestamp,input_tokens,output_tokens,note\n"+good+row+"\n"+later+",1,1,\n", Options{})
		if want := 21 - min(len(says), 1); len(r.Lines) != want {
			t.Errorf("%q: %d requests, want %d", row, len(r.Lines), want)
		}
		wantWarnings(t, r, says, fmt.Sprintf("1 line (%d) is skipped: no time", 23+strings.Count(row, "\n")))
	}
}

func TestRowsOfSeveralLinesAreReadInTheSecondPassToo(t *testing.T) {
	note := strings.Repeat("x", 1000)
	var text strings.Builder
	for i := range maxOnePassBytes/len(note) + 1 {
		fmt.Fprintf(&text, "%d,700,10,\"%s\n%d,9,9,\"\n", midnight+i, note, midnight)
	}
	r := mustRead(t, "timestamp,input_tokens,output_tokens,session_id\n"+text.String(), Options{From: mustMoment(t, "100s"), To: mustMoment(t, "110s")})
	if len(r.Lines) != 10 || strings.Contains(fmt.Sprint(r.Warnings), "skipped") {
		t.Errorf("%d requests, warnings %q", len(r.Lines), r.Warnings)
	}
}

func TestLineOfALogWithoutATimeIsSkipped(t *testing.T) {
	r := mustRead(t, logFile(liteLLMLine)+`{"startTime":null,"prompt_tokens":5}`+"\n", Options{})
	wantWarnings(t, r, "1 line (4) is skipped: damaged, as line 4: it has no time")
}

func TestEngineModelNameSelectsAllItsModelGroups(t *testing.T) {
	rows := spendRows(false)
	rows[2][7] = "other"
	for name, export := range spendExports {
		wantWarnings(t, mustRead(t, export(rows), Options{}), `play both with --model "hosted_vllm/m"`)
		for model, want := range map[string]int{"hosted_vllm/m": 2, "other": 1} {
			if r := mustRead(t, export(rows), Options{Model: model}); len(r.Lines) != want {
				t.Errorf("%s: %s has %d requests, want %d", name, model, len(r.Lines), want)
			}
		}
	}
}

func TestManySkippedRequestsGiveACaveat(t *testing.T) {
	table := "timestamp,input_tokens,output_tokens\n" + rows(midnight, 1.5, 100, 700, 10)
	requests := logFile(liteLLMLine)
	access := writtenAccessLog(t, accesslog.JSON)
	for name, c := range map[string]struct {
		text    string
		missing bool
	}{
		"a total row":              {table + "Total,70000,1000\n", false},
		"rows without a time":      {table + strings.Repeat("#N/A,700,10\n", 100), true},
		"rows without counts":      {table + strings.Repeat("1799971250,,\n", 10), true},
		"damaged rows":             {table + strings.Repeat("1799971250,#REF!,10\n", 10), true},
		"halves of logged lines":   {requests + strings.Repeat(`{"startTime":17`+"\n", 10), true},
		"messages in a log":        {requests + strings.Repeat("INFO ready\n", 10), false},
		"embeddings":               {requests + strings.Repeat(`{"call_type":"embedding"}`+"\n", 10), false},
		"halves of access lines":   {access + strings.Repeat(`{"time":"2027`+"\n", 10), true},
		"messages of the gateway":  {access + strings.Repeat(`{"msg":"serving"}`+"\n", 10), false},
		"requests of no inference": {access + strings.Repeat(`{"kept":false,"method":"GET"}`+"\n", 10), false},
	} {
		if r := mustRead(t, c.text, Options{}); slices.Contains(r.Caveats, CaveatMissing) != c.missing {
			t.Errorf("%s: the caveats are %q, and the warnings %q", name, r.Caveats, r.Warnings)
		}
	}
}

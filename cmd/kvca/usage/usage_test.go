package usage

import (
	"bytes"
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"
	"pgregory.net/rapid"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/accesslog"
	"kvca/router/plan"
)

var noon = time.Date(2030, 1, 31, 12, 0, 0, 0, time.UTC)

func answered(tenant string, prompt, cached, output int64) observe.Record {
	return observe.Record{
		ID: "37a14c8c013a26c884793559ae618c48", Method: "POST", Endpoint: "/v1/chat/completions", Began: noon, Status: 200, End: observe.EndWhole,
		Tenant: tenant, Key: "5c1e09b7", Model: "m", PromptTokens: prompt, CachedTokens: cached, OutputTokens: output, Streamed: true,
		Duration: 2400 * time.Millisecond, FirstByte: 310 * time.Millisecond, Gateway: 180 * time.Microsecond, BodyBytes: 4 * prompt, Attempts: 1,
		Decision: &plan.Decision{
			Backend: "gpu-17", Owner: "gw-2", Phase: "follow-up", Policy: "cost", Reason: "cache", ChainBlocks: 10, MatchedBlocks: 8, NovelBlocks: 2, BlockUnit: "bytes",
		},
	}
}

// logged returns what a node writes for the records.
func logged(t testing.TB, format string, records ...observe.Record) string {
	config := accesslog.DefaultConfig()
	config.Path, config.Format, config.User = filepath.Join(t.TempDir(), "access.log"), format, true
	log, err := accesslog.Open(config)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range records {
		log.Ended(&r)
	}
	log.Close(t.Context())
	text, err := os.ReadFile(config.Path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func sum(t testing.TB, o Options, texts ...string) *Report {
	var files []File
	for i, text := range texts {
		files = append(files, File{fmt.Sprint("log", i), func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil }})
	}
	if o.Zone == nil {
		o.Zone = time.UTC
	}
	report, err := Sum(files, o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

var byTenant = Options{By: []string{"tenant"}}

func gzipped(text string) string {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	io.WriteString(w, text)
	w.Close()
	return packed.String()
}

func TestAnyNameHasItsOwnRowInBothFormats(t *testing.T) {
	odd := rapid.SampledFrom([]string{`"`, `\`, "\n", " ", ",", "}", "ü", "\u202e", "\x1b", "😀", `{"time":`, "time=", ` prompt_tokens=9`, `,"prompt_tokens":9`, "level"})
	rapid.Check(t, func(r *rapid.T) {
		record := answered("acme", 100, 60, 7)
		record.User = strings.Join(rapid.SliceOfN(odd, 0, 5).Draw(r, "user"), "")
		record.KeyNote = strings.Join(rapid.SliceOfN(odd, 0, 5).Draw(r, "note"), "")
		got := sum(t, Options{By: []string{"user", "key"}}, logged(t, accesslog.JSON, record), logged(t, accesslog.Text, record))
		if want := []Row{{[]string{record.User, record.Key}, Tokens{Requests: 2, Prompt: 200, Cached: 120, Output: 14}, record.KeyNote}}; !reflect.DeepEqual(got.Rows, want) || got.Warnings != nil {
			r.Fatalf("%+v", got)
		}
	})
}

func TestLogReadsAlikeHoweverItWasSaved(t *testing.T) {
	clean := strings.Repeat(logged(t, accesslog.JSON, answered("acme", 100, 60, 7)), 5000) // more than a chunk
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(clean)
	want := sum(t, byTenant, clean)
	if want.Rows[0].Requests != 5000 {
		t.Fatalf("%+v", want)
	}
	for name, text := range map[string]string{
		"gzipped": gzipped(clean), "UTF-16": wide, "a byte order mark": "\ufeff" + clean, "CRLF": strings.ReplaceAll(clean, "\n", "\r\n"),
		"no last break": strings.TrimSpace(clean), "empty lines": strings.ReplaceAll(clean, "\n", "\n\n"),
		"kubectl logs --prefix": strings.ReplaceAll(clean, `{"time"`, `[pod/kvca-0/kvca] {"time"`),
		"the other log":         `{"time":"2030-01-31T12:00:00.123456Z","level":"INFO","msg":"a","n":[1]}` + "\ntime=2030-01-31T12:00:00.123Z level=INFO msg=\"b c\"\n" + clean,
	} {
		if got := sum(t, byTenant, text); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestDamageCostsOnlyItsLineAndIsNamed(t *testing.T) {
	good := logged(t, accesslog.JSON, answered("acme", 100, 60, 7))
	damages := []string{"garbage\n", strings.Replace(good, ":100,", ":-100,", 1), strings.Replace(good, "2030-01-31", "2030-13-31", 1)}
	for end := 1; end < len(good)-1; end++ {
		damages = append(damages, good[:end]+"\n")
		if end >= len(jsonSyntax.start) {
			damages = append(damages, good[:end])
		}
	}
	for _, damaged := range damages {
		got := sum(t, byTenant, strings.Replace(good, "37a1", "0000", 1), good+damaged+good)
		if got.Rows[0].Tokens != (Tokens{Requests: 3, Prompt: 300, Cached: 180, Output: 21}) || !strings.Contains(fmt.Sprint(got.Warnings), "1, the first at log1:2") {
			t.Fatalf("%q: %+v", damaged, got)
		}
	}
	packed := gzipped(strings.Repeat(good, 100))
	if got := sum(t, byTenant, packed[:len(packed)-4]); got.Rows[0].Requests != 100 || !strings.Contains(fmt.Sprint(got.Warnings), "log0 is cut off") {
		t.Errorf("%+v", got)
	}
}

func TestCancelledStreamIsBilledByWhatWasExpectedCached(t *testing.T) {
	cancelled, unreported := answered("cancelled", 1000, -1, 5), answered("unreported", 1000, -1, 5)
	cancelled.Status, cancelled.PromptEstimated, cancelled.OutputEstimated = observe.StatusClientGone, true, true
	indexed := cancelled
	indexed.Tenant, indexed.Decision = "indexed", &plan.Decision{PredictedTokens: 960}
	got := sum(t, byTenant, logged(t, accesslog.JSON, cancelled, indexed, unreported, answered("refused", -1, -1, -1)))
	want := []Row{
		{Names: []string{"cancelled"}, Tokens: Tokens{1, 1000, 800, 5, 1000, 800, 5}},
		{Names: []string{"indexed"}, Tokens: Tokens{1, 1000, 960, 5, 1000, 960, 5}},
		{Names: []string{"unreported"}, Tokens: Tokens{Requests: 1, Prompt: 1000, Output: 5}},
	}
	var table strings.Builder
	got.WriteTable(&table, &Prices{Uncached: 1000, Cached: 100, Output: 2000})
	if !reflect.DeepEqual(got.Rows, want) || !strings.Contains(strings.Join(strings.Fields(table.String()), " "), "cancelled 1 ~1000 ~800 ~5 0.29") {
		t.Errorf("%+v\n%s", got.Rows, &table)
	}
}

func TestDaysAndPeriodsAreThoseOfTheZone(t *testing.T) {
	var records []observe.Record
	for hour := range 72 {
		r := answered("acme", 1, 0, 1)
		r.Began = noon.Add(time.Duration(hour-24) * time.Hour)
		records = append(records, r)
	}
	zone := time.FixedZone("", 10*3600)
	o := Options{By: []string{"month", "day"}, Zone: zone, Since: time.Date(2030, 1, 31, 0, 0, 0, 0, zone), Until: time.Date(2030, 2, 1, 3, 0, 0, 0, zone)}
	got := sum(t, o, logged(t, accesslog.Text, records...))
	if len(got.Rows) != 2 || fmt.Sprint(got.Rows[0].Names, got.Rows[0].Requests, got.Rows[1].Names, got.Rows[1].Requests) != "[2030-01 2030-01-31] 24 [2030-02 2030-02-01] 3" {
		t.Errorf("%+v", got.Rows)
	}
}

func TestNameStaysTextInASpreadsheet(t *testing.T) {
	for name, want := range map[string]string{
		"größer": "größer", "=1+2": "'=1+2", "@x": "'@x", " =1": "' =1", "12e34567": "'12e34567", "\t=1": `'\u0009=1`, "a;=1": `a\u003b=1`, `a,"b`: `a,"b`,
	} {
		var out strings.Builder
		report := Report{By: []string{"user", "day"}, Rows: []Row{{Names: []string{name, "2030-01-31"}}}}
		report.WriteCSV(&out, nil)
		if lines, err := csv.NewReader(strings.NewReader(out.String())).ReadAll(); err != nil || lines[1][0] != want || lines[1][1] != "2030-01-31" {
			t.Errorf("%q becomes %q: %v", name, lines, err)
		}
	}
}

func FuzzLine(f *testing.F) {
	for _, format := range []string{accesslog.JSON, accesslog.Text} {
		f.Add([]byte(logged(f, format, answered("a b", 100, -1, 7))))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		table := newTable(Options{By: Columns, Zone: time.UTC})
		table.addChunk(chunk{text: text})
		for key, row := range table.rows {
			if len(splitKey(key)) != len(Columns) || min(row.Prompt, row.Cached, row.Output) < 0 {
				t.Errorf("%q: %+v", key, row)
			}
		}
	})
}

func BenchmarkLine(b *testing.B) {
	text := []byte(logged(b, accesslog.JSON, answered("acme", 27_500, 26_000, 340)))
	table := newTable(Options{By: []string{"tenant", "model", "key", "day"}, Zone: time.UTC})
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		table.addChunk(chunk{text: text})
	}
}

func TestCopiesOfALogAreCountedOnce(t *testing.T) {
	first, line := logged(t, "json", answered("first", 1, 0, 0)), logged(t, "json", answered("acme", 1, 0, 0))
	whole, early := first+strings.Repeat(line, 5000), first+strings.Repeat(line, 3000)
	for _, files := range [][]string{{whole, whole, line}, {early, line, whole}, {whole, early, line}} {
		r := sum(t, Options{By: []string{"tenant"}}, files...)
		if r.Lines != 5002 || r.Rows[0].Prompt != 5001 || len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], "copies of one log") {
			t.Errorf("%+v", r)
		}
	}
}

func TestKeyHasOneRowWithItsLatestNote(t *testing.T) {
	noted := func(note string, hour time.Duration) string {
		r := answered("acme", 100, 60, 7)
		r.KeyNote, r.Began = note, noon.Add(hour*time.Hour)
		return logged(t, accesslog.JSON, r)
	}
	report := sum(t, Options{By: []string{"key"}}, noted("", 0), noted("=Ada", 2), noted("Zoe", 1), noted("", 3))
	var table, sheet, list strings.Builder
	if err := errors.Join(report.WriteTable(&table, nil), report.WriteCSV(&sheet, nil), report.WriteJSON(&list, nil)); err != nil {
		t.Fatal(err)
	}
	for got, want := range map[string]string{
		table.String(): "OUTPUT  NOTE\n5c1e09b7  4         400     240     28      =Ada\n(all)",
		sheet.String(): "estimated_output_tokens,key_note\n'5c1e09b7,4,400,240,28,0,0,0,'=Ada\n",
		list.String():  `"key_note":"=Ada"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwant in it\n%s", got, want)
		}
	}
	if rows := sum(t, byTenant, noted("Ada", 0)).Rows; rows[0].Note != "" {
		t.Errorf("a tenant's row has the note of one of its keys: %+v", rows)
	}
}

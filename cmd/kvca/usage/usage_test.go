package usage

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeebo/xxh3"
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

// logged returns what a node of 0.13.0 writes for the records: lines without the node's name and
// without sequence numbers.
func logged(t testing.TB, format string, records ...observe.Record) string {
	return loggedBy(t, "", format, records...)
}

func loggedBy(t testing.TB, node, format string, records ...observe.Record) string {
	var text strings.Builder
	config := accesslog.DefaultConfig()
	config.Path, config.Output, config.MaxBytes = accesslog.Stdout, &text, 64<<20
	config.Node, config.Format, config.User = node, format, true
	log, err := accesslog.Open(config)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range records {
		log.Ended(&r)
	}
	if err := log.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	return text.String()
}

// requests returns records of 100 prompt, 60 cached and 17 output tokens. All have the same request
// ID, which a client can cause, and differ only in the microseconds of their duration.
func requests(count int) (records []observe.Record) {
	for i := range count {
		r := answered("acme", 100, 60, 17)
		r.Duration += time.Duration(i) * time.Microsecond
		records = append(records, r)
	}
	return records
}

func tokensOf(requests int64) Tokens {
	return Tokens{Requests: requests, Prompt: 100 * requests, Cached: 60 * requests, Output: 17 * requests}
}

func filesOf(texts ...string) (files []File) {
	for i, text := range texts {
		files = append(files, File{fmt.Sprint("log", i), func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil }})
	}
	return files
}

func sum(t testing.TB, o Options, texts ...string) *Report {
	o.Zone = cmp.Or(o.Zone, time.UTC)
	report, err := Sum(filesOf(texts...), o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

var byTenant = Options{By: []string{"tenant"}, Zone: time.UTC}

func gzipped(text string) string {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	io.WriteString(w, text)
	w.Close()
	return packed.String()
}

func TestAnyNameHasItsOwnRowInBothFormats(t *testing.T) {
	odd := rapid.SampledFrom([]string{`"`, `\`, "\n", " ", ",", "}", "ü", "\u202e", "\x1b", "😀", `{"time":`, "time=", ` prompt_tokens=9`, `,"prompt_tokens":9`, "level", "kept=sample"})
	rapid.Check(t, func(r *rapid.T) {
		record := answered("acme", 100, 60, 7)
		record.User = strings.Join(rapid.SliceOfN(odd, 0, 5).Draw(r, "user"), "")
		record.KeyNote = strings.Join(rapid.SliceOfN(odd, 0, 5).Draw(r, "note"), "")
		other := record
		other.ID = "other"
		got := sum(t, Options{By: []string{"user", "key"}}, logged(t, accesslog.JSON, record), logged(t, accesslog.Text, other))
		if want := []Row{{[]string{record.User, record.Key}, Tokens{Requests: 2, Prompt: 200, Cached: 120, Output: 14}, 0, record.KeyNote}}; !reflect.DeepEqual(got.Rows, want) || got.Warnings != nil {
			r.Fatalf("%+v", got)
		}
	})
}

func TestLogGivesTheSameReportHoweverItWasSaved(t *testing.T) {
	clean := loggedBy(t, "gw-1", accesslog.JSON, requests(5000)...) // more than a chunk
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(clean)
	want := sum(t, byTenant, clean)
	if want.Rows[0].Tokens != tokensOf(5000) {
		t.Fatalf("%+v", want)
	}
	for name, text := range map[string]string{
		"gzipped": gzipped(clean), "UTF-16": wide, "a byte order mark": "\ufeff" + clean, "CRLF": strings.ReplaceAll(clean, "\n", "\r\n"),
		"no last break": strings.TrimSpace(clean), "empty lines": strings.ReplaceAll(clean, "\n", "\n\n"),
		"kubectl logs --prefix": strings.ReplaceAll(clean, `{"time"`, `[pod/kvca-0/kvca] {"time"`),
		"sorted fields":         eachObject(t, clean, func(map[string]any) {}),
		"added fields": eachObject(t, clean, func(o map[string]any) {
			o["kubernetes"], o["tags"] = map[string]any{"tenant": "}", "prompt_tokens": 9}, []any{"]", map[string]any{}}
			o["level"], o["user"], o["prompt_estimated"] = "info", nil, false
		}),
		"appended fields":  strings.ReplaceAll(clean, "}\n", `,"time":"2031-01-01T00:00:00Z","node":"host-7"}`+"\n"),
		"spaces":           strings.NewReplacer(`,"`, " ,\t\"", `":`, `" : `, "{", "{ ", "}", " }").Replace(clean),
		"other spellings":  strings.NewReplacer("0.00018", "1.8e-04", ":100,", ":100.0,", "12:00:00.000Z", "13:00:00+01:00", "acme", `\u0061cme`, "tenant", `\u0074enant`).Replace(clean),
		"labels of logcli": strings.ReplaceAll(clean, `{"time"`, `2030-01-31T12:00:00Z {pod="kvca-0"} {"time"`),
		"the other log":    `{"time":"2030-01-31T12:00:00.123456Z","level":"INFO","msg":"a","n":[1]}` + "\ntime=2030-01-31T12:00:00.123Z level=INFO msg=\"b c\"\n" + clean,
	} {
		if got := sum(t, byTenant, text); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v", name, got)
		}
		if got := sum(t, byTenant, text, clean); !reflect.DeepEqual(got.Rows, want.Rows) {
			t.Errorf("%s, beside the original: %+v", name, got)
		}
	}
}

// eachObject changes each line of a log, and writes it with sorted fields.
func eachObject(t *testing.T, log string, change func(map[string]any)) string {
	var changed strings.Builder
	for text := range strings.Lines(log) {
		var object map[string]any
		if err := json.Unmarshal([]byte(text), &object); err != nil {
			t.Fatal(err)
		}
		change(object)
		json.NewEncoder(&changed).Encode(object)
	}
	return changed.String()
}

func TestUnreadableLogFailsBesideAPlainOneAndSaysWhatToDo(t *testing.T) {
	plain, text := logged(t, accesslog.JSON, requests(1)...), logged(t, accesslog.Text, requests(1)...)
	object := strings.TrimSpace(plain)
	var indented bytes.Buffer
	json.Indent(&indented, []byte(plain), "", "  ")
	const wrapped, foreign = "log1:2: a log collector has wrapped this line: want the lines", "log1 has no line of an access log: want the lines"
	for name, c := range map[string]struct{ text, want string }{
		"Docker":           {plain + fmt.Sprintf(`{"log":%q,"stream":"stdout"}`, plain), wrapped},
		"Docker with text": {plain + fmt.Sprintf(`{"log":%q,"stream":"stdout"}`, text), wrapped},
		"a nested object":  {plain + `{"level":"info","record":` + object + "}", wrapped},
		"a logger":         {plain + fmt.Sprintf(`time=2030-01-31T12:00:00Z level=info msg=%q`, text), wrapped},
		"CSV":              {plain + `1,"` + strings.ReplaceAll(object, `"`, `""`) + `"`, wrapped},
		"a list":           {"[" + object + "," + object + "]", foreign},
		"indented":         {indented.String(), foreign},
		"a comma behind":   {object + ",\n" + object + ",\n", foreign},
		"zstd":             {"\x28\xb5\x2f\xfd\x04\x58" + plain, "zstdcat FILE | kvca usage -"},
		"xz":               {"\xfd7zXZ\x00\x00", "xzcat"},
		"bzip2":            {"BZh91AY&SY", "bzcat"},
	} {
		if _, err := Sum(filesOf(plain, c.text), byTenant); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
	quoting := `{"time":"2030-01-31T12:00:00Z","level":"WARN","msg":"request panicked","request_id":"kept=sample"}`
	if got := sum(t, byTenant, plain, quoting, "", plain[:50]); got.Rows[0].Tokens != tokensOf(1) {
		t.Errorf("beside the node's own log, an empty file and a torn line: %+v", got)
	}
}

func TestDamagedLineIsSkippedAndReported(t *testing.T) {
	lines := slices.Collect(strings.Lines(logged(t, accesslog.JSON, requests(100)...)))
	good := lines[3]
	damages := []string{"garbage\n", strings.Replace(good, "2030-01-31", "2030-13-31", 1), strings.Replace(good, "acme", strings.Repeat("a", maxNameBytes+1), 1)}
	for _, count := range []string{"-100", "1.5", "1e9", "NaN", "{}"} {
		damages = append(damages, strings.Replace(good, ":100,", ":"+count+",", 1))
	}
	for end := 1; end < len(good)-1; end++ {
		damages = append(damages, good[:end]+"\n")
		if end >= len(`{"`) {
			damages = append(damages, good[:end])
		}
	}
	for _, damaged := range damages {
		got := sum(t, byTenant, lines[0], lines[1]+damaged+lines[2])
		if got.Rows[0].Tokens != tokensOf(3) || !strings.Contains(fmt.Sprint(got.Warnings), "1, the first at log1:2") {
			t.Fatalf("%q: %+v", damaged, got)
		}
	}
	packed := gzipped(strings.Join(lines, ""))
	if got := sum(t, byTenant, packed[:len(packed)-4]); got.Rows[0].Requests != 100 || !strings.Contains(fmt.Sprint(got.Warnings), "log0 is truncated") {
		t.Errorf("%+v", got)
	}
}

func TestCancelledStreamIsBilledByWhatWasExpectedCached(t *testing.T) {
	cancelled, unreported := answered("cancelled", 1000, -1, 5), answered("unreported", 1000, -1, 5)
	cancelled.Status, cancelled.PromptEstimated, cancelled.OutputEstimated = observe.StatusClientGone, true, true
	indexed := cancelled
	indexed.Tenant, indexed.Decision = "indexed", &plan.Decision{PredictedTokens: 960}
	o := Options{By: []string{"tenant"}, Prices: Prices{otherModels: {Uncached: 1000, Cached: 100, Output: 2000}}}
	got := sum(t, o, logged(t, accesslog.JSON, cancelled, indexed, unreported, answered("refused", -1, -1, -1)))
	want := []Row{
		{Names: []string{"cancelled"}, Tokens: Tokens{1, 1000, 800, 5, 1000, 800, 5}, Cost: 0.29},
		{Names: []string{"indexed"}, Tokens: Tokens{1, 1000, 960, 5, 1000, 960, 5}, Cost: 0.146},
		{Names: []string{"unreported"}, Tokens: Tokens{Requests: 1, Prompt: 1000, Output: 5}, Cost: 1.01},
	}
	var table strings.Builder
	got.WriteTable(&table)
	if !reflect.DeepEqual(got.Rows, want) || !strings.Contains(strings.Join(strings.Fields(table.String()), " "), "cancelled 1 ~1000 ~800 ~5 0.29") {
		t.Errorf("%+v\n%s", got.Rows, &table)
	}
}

func TestDaysAndPeriodsUseTheTimeZone(t *testing.T) {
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
		report.WriteCSV(&out)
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
		report, err := Sum(filesOf(string(text)), Options{By: Columns, Zone: time.UTC})
		if err != nil {
			return
		}
		for _, row := range report.Rows {
			if len(row.Names) != len(Columns) || min(row.Prompt, row.Cached, row.Output) < 0 {
				t.Errorf("%+v", row)
			}
		}
	})
}

func BenchmarkLine(b *testing.B) {
	text := []byte(loggedBy(b, "gw-1", accesslog.JSON, answered("acme", 27_500, 26_000, 340)))
	d := decoder{Options: Options{By: []string{"tenant", "model", "key", "day"}, Zone: time.UTC}}
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		d.keys = d.keys[:0]
		d.line.read(text)
		d.decode()
	}
}

func TestRequestCountsOnceHoweverItsLogWasCopiedCutOrOverlapped(t *testing.T) {
	const count = 12
	var logs []string
	for _, format := range []string{accesslog.JSON, accesslog.Text} {
		logs = append(logs, logged(t, format, requests(count)...), loggedBy(t, "gw-1", format, requests(count)...))
	}
	rapid.Check(t, func(r *rapid.T) {
		log := rapid.SampledFrom(logs).Draw(r, "log")
		lines := rapid.Permutation(slices.Collect(strings.Lines(log))).Draw(r, "lines")
		split := rapid.IntRange(0, count).Draw(r, "split")
		files := []string{strings.Join(lines[:split], ""), strings.Join(lines[split:], "")}
		for range rapid.IntRange(1, 3).Draw(r, "copies") {
			part := log[rapid.IntRange(0, len(log)/2).Draw(r, "from"):rapid.IntRange(3*len(log)/4, len(log)).Draw(r, "to")]
			files = append(files, part+rapid.SampledFrom([]string{"", "\n", log}).Draw(r, "behind"))
		}
		got := sum(t, byTenant, rapid.Permutation(files).Draw(r, "files")...)
		if len(got.Rows) != 1 || got.Rows[0].Tokens != tokensOf(count) || len(got.Read) != 1 || !strings.Contains(fmt.Sprint(got.Warnings), "the files overlap") {
			r.Fatalf("%+v", got)
		}
	})
}

func TestWholeLineWinsOverItsTruncatedCopy(t *testing.T) {
	log := loggedBy(t, "gw-1", accesslog.Text, requests(1)...)
	for end := len("time="); end < len(log); end++ {
		for _, files := range [][]string{{log + log[:end]}, {log[:end] + "\n" + log}, {log[:end] + log}} {
			if got := sum(t, byTenant, files...); len(got.Rows) != 1 || got.Rows[0].Tokens != tokensOf(1) || len(got.Read) != 1 {
				t.Fatalf("%q: %+v", files, got)
			}
		}
	}
}

func TestSequenceNumbersDistinguishEqualRequests(t *testing.T) {
	if got := sum(t, byTenant, loggedBy(t, "gw-1", accesslog.JSON, slices.Repeat(requests(1), 3)...)); got.Rows[0].Tokens != tokensOf(3) || got.Warnings != nil {
		t.Errorf("%+v", got)
	}
}

func TestCopyWithOtherTimesCountsOnce(t *testing.T) {
	log := loggedBy(t, "gw-1", accesslog.JSON, requests(3)...)
	rounded := eachObject(t, log, func(line map[string]any) { line["time"] = line["time"].(string)[:len("2030-01-01T00")] + ":59:59Z" })
	if got := sum(t, byTenant, log, rounded); got.Rows[0].Tokens != tokensOf(3) {
		t.Errorf("%+v", got)
	}
}

func TestSpoolRemovesCopiesThroughItsFile(t *testing.T) {
	const count = 10_000 // in one partition, they fill several blocks
	fill := func(s *spool) (err error) {
		for i := range uint32(2 * count) {
			err = cmp.Or(err, s.add(xxh3.Uint128{Lo: uint64(i % count)}, entry{charge: charge{prompt: i % count}}))
		}
		return err
	}
	directory := t.TempDir()
	t.Setenv("TMPDIR", directory)
	var s spool
	defer s.close()
	var got Tokens
	err := errors.Join(fill(&s), s.eachDistinct(func(e entry) { got.addCharge(e.charge) }))
	left, _ := filepath.Glob(directory + "/*")
	if err != nil || s.size == 0 || left != nil || got != (Tokens{Requests: count, Prompt: count * (count - 1) / 2}) {
		t.Errorf("%+v from a file of %d bytes, leaving %q: %v", got, s.size, left, err)
	}
	t.Setenv("TMPDIR", directory+"/missing")
	if err := fill(new(spool)); !strings.Contains(fmt.Sprint(err), "set TMPDIR") {
		t.Errorf("without a directory: %v", err)
	}
}

func TestLimitsHoldForAllWorkersTogether(t *testing.T) {
	records := requests(5000) // more than a chunk
	for i := range records {
		records[i].Tenant = fmt.Sprint(i)
	}
	log := loggedBy(t, "gw-1", accesslog.JSON, records...)
	for want, bounds := range map[string]limits{
		"<nil>":                {rows: 5000, lines: 5000, nodeDays: 2},
		"more than 4999 rows":  {rows: 4999, lines: 5000, nodeDays: 2},
		"more than 4999 lines": {rows: 5000, lines: 4999, nodeDays: 2},
		"more than 1 nodes":    {rows: 5000, lines: 5000, nodeDays: 1},
	} {
		if _, err := sumWithin(bounds, filesOf(log), byTenant); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestEachModelIsBilledByItsOwnPrice(t *testing.T) {
	records := requests(3)
	records[0].Model, records[1].Model, records[2].Model = "llama3:8b", "bge", "other"
	log := logged(t, accesslog.JSON, records...)
	const own = "llama3:8b:uncached=10000,cached=1000,output=100000 bge:uncached=100,output=0 " // they cost 2.16 and 0.01
	for values, want := range map[string]string{
		own + "uncached=1000000,output=0":                     "acme,3,300,180,51,0,0,0,102.170000\n[]",
		own + "other:uncached=0,output=0":                     "acme,3,300,180,51,0,0,0,2.170000\n[]",
		own + "uncached=0,output=0 othre:uncached=1,output=1": `"othre" has a price, but no request`,
		own:                             `there is no price for "other"`,
		own + "bge:uncached=1,output=1": "repeats an earlier one",
		":uncached=1,output=1":          "want prices",
	} {
		var got strings.Builder
		prices, err := ParsePrices(strings.Fields(values))
		if err == nil {
			var report *Report
			if report, err = Sum(filesOf(log), Options{By: []string{"tenant"}, Zone: time.UTC, Prices: prices}); err == nil {
				report.WriteCSV(&got)
				fmt.Fprint(&got, report.Warnings)
			}
		}
		if !strings.Contains(fmt.Sprint(&got, err), want) {
			t.Errorf("%s: got %s and %v, want %s", values, &got, err, want)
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
	if err := errors.Join(report.WriteTable(&table), report.WriteCSV(&sheet), report.WriteJSON(&list)); err != nil {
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

func TestShortcutsAgreeWithTheStandardLibrary(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		number := rapid.StringMatching(`[0-9]{0,17}(\.[0-9]{0,17})?(e-?[0-9]|\.)?`).Draw(r, "number")
		got, gotErr := parseNumber([]byte(number))
		if want, wantErr := strconv.ParseFloat(number, 64); got != want || (gotErr == nil) != (wantErr == nil) {
			r.Fatalf("got %v and %v, want %v and %v", got, gotErr, want, wantErr)
		}
		fields := map[string]string{"user": rapid.String().Draw(r, "user"), "_" + rapid.String().Draw(r, "name"): rapid.String().Draw(r, "value")}
		text, _ := json.Marshal(fields)
		var l line
		if !l.parseJSON(text) || string(l.user) != fields["user"] {
			r.Fatalf("%s has the user %q", text, l.user)
		}
	})
}

func TestLineAfterATruncatedOneInheritsNoFields(t *testing.T) {
	torn, _, _ := strings.Cut(logged(t, accesslog.Text, answered("acme", 1, 0, 1)), "status=")
	got := sum(t, byTenant, torn+logged(t, accesslog.Text, answered("", 100, 60, 17)))
	if want := []Row{{Names: []string{""}, Tokens: tokensOf(1)}}; !reflect.DeepEqual(got.Rows, want) {
		t.Errorf("%+v", got)
	}
}

package recording

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// rows returns count rows of a table, starting at the given Unix time.
func rows(second, gap float64, count, input, output int) string {
	var text strings.Builder
	for i := range count {
		fmt.Fprintf(&text, "%.3f,%d,%d\n", second+gap*float64(i), input, output)
	}
	return text.String()
}

const (
	tableHeader = "timestamp,input_tokens,output_tokens\n"
	// midnight is the Unix time of 2027-01-15 00:00 UTC.
	midnight = 1799971200
	hour     = 3600
)

func mustRead(t *testing.T, text string, o Options) *Recording {
	t.Helper()
	r, err := read(strings.NewReader(text), 0, o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func mustMoment(t *testing.T, text string) Moment {
	t.Helper()
	m, err := ParseMoment(text)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestPeakIsWhereTheMostWorkIs(t *testing.T) {
	longtest.SkipIfShort(t)
	night := rows(midnight, 0.1, 5000, 40, 1)
	for name, c := range map[string]struct{ rows, want string }{
		"few long prompts":     {night + rows(midnight+12*hour, 0.2, 400, 12000, 20), "400 from 2027-01-15T12:00:00"},
		"few long answers":     {night + rows(midnight+12*hour, 0.2, 400, 40, 2000), "400 from 2027-01-15T12:00:00"},
		"steady traffic":       {rows(midnight, 1, 2*hour, 500, 50), "3600 from 2027-01-15T01:00:00"},
		"a short, higher peak": {rows(midnight, 1, hour, 1000, 1) + rows(midnight+5*hour, 1, 300, 4000, 1), "300 from 2027-01-15T05:00:00"},
		"sparse traffic":       {rows(midnight, 600, 1000, 500, 50), "200 from"},
	} {
		r := mustRead(t, tableHeader+c.rows, Options{})
		lines := Peak(r.Lines)
		from, _ := r.Period(lines)
		if got := fmt.Sprint(len(lines), " from ", from); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestRepeatedPromptsAreLittleWork(t *testing.T) {
	var text strings.Builder
	for i := range 600 {
		first, size := 0, 8
		if i >= 300 { // hours later, shorter prompts that share nothing
			first, size = 10*i, 2
		}
		var ids []string
		for id := range size {
			ids = append(ids, fmt.Sprint(first+id))
		}
		fmt.Fprintf(&text, `{"timestamp":%d,"input_length":%d,"output_length":1,"hash_ids":[%s]}`+"\n", 1000*(i+i/300*5*hour), 512*size, strings.Join(ids, ","))
	}
	r := mustRead(t, text.String(), Options{})
	if from, to := r.Period(Peak(r.Lines)); from != "5h5m0s" || to != "5h10m0s" {
		t.Errorf("the peak is from %s to %s", from, to)
	}
}

func TestDensestKeepsTheHeaviestRequests(t *testing.T) {
	r := mustRead(t, tableHeader+rows(midnight, 0.01, 500, 40, 1)+rows(midnight+10, 0.1, 100, 9000, 1)+rows(midnight+30, 0.01, 500, 40, 1), Options{})
	if lines := Densest(r.Lines, 100); len(lines) != 100 || lines[0].Input != 9000 || lines[99].Input != 9000 {
		t.Errorf("%d lines from %+v", len(lines), lines[0])
	}
}

func TestFromAndToChooseATime(t *testing.T) {
	dated := tableHeader + rows(midnight, 60, 24*60, 500, 50)
	for _, c := range []struct{ text, from, to, want string }{
		{dated, "2027-01-15T11:30", "2027-01-15 12:00:00", "30 from 2027-01-15T11:30:00 to 2027-01-15T11:59:01"},
		{dated, "2027-01-15T13:00:00+02:00", "12h", "60 from 2027-01-15T11:00:00"},
		{dated, "2027-01-15T13:00+02:00", "2027-01-15T12:00Z", "60 from 2027-01-15T11:00:00"},
		{dated, "23h", "", "60 from 2027-01-15T23:00:00"},
		{dated, "2027-01-16", "", "between 2027-01-15T00:00:00 and 2027-01-15T23:59:01"},
		{dated, "2h", "1h", "no request between"},
		{mooncakeFile, "1s", "4s", "1 from 1s to 2s"},
		{mooncakeFile, "2027-01-15", "", "it has no dates"},
	} {
		r, err := read(strings.NewReader(c.text), 0, Options{From: mustMoment(t, c.from), To: mustMoment(t, c.to)})
		got := fmt.Sprint(err)
		if err == nil {
			from, to := r.Period(r.Lines)
			got = fmt.Sprint(len(r.Lines), " from ", from, " to ", to)
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("from %q to %q: %s, want %s", c.from, c.to, got, c.want)
		}
	}
	if _, err := ParseMoment("noon"); err == nil {
		t.Error("noon is taken for a time")
	}
}

// longRecording has 3,000 requests of 1 MiB of unit IDs each, one a minute. Its fleet grows twice.
// The hour from 20h on has the most work. A second model has one request.
func longRecording() string {
	var text strings.Builder
	for i := range 3000 {
		cached, fleet := maxTokens/2, ""
		if i/60 == 20 {
			cached = 0
		}
		if i%1000 == 0 {
			fleet = fmt.Sprintf(`,"fleet":{"engines":%d}`, 1+i/1000)
		}
		fmt.Fprintf(&text, `{"timestamp":%d,"input_length":%d,"output_length":1,"kvca_version":1,"request":%d,"model":"m","units":[[1,%d]],"cached_length":%d%s}`+"\n",
			60_000*i, maxTokens, i+1, Units(maxTokens), cached, fleet)
	}
	return text.String() + `{"timestamp":5,"input_length":1,"output_length":1,"kvca_version":1,"model":"small","fleet":{"engines":7}}` + "\n"
}

func TestOnlyThePeakIsReadFromAFileTooLargeForMemory(t *testing.T) {
	longtest.SkipIfShort(t)
	text := longRecording()
	for _, text := range []string{text, gzipped(text)} {
		r := mustRead(t, text, Options{Whole: true})
		from, _ := r.Period(Peak(r.Lines))
		first, _ := time.ParseDuration(from)
		unshared := len(slices.DeleteFunc(slices.Clone(r.Lines), func(l *Line) bool { return l.Cached > 0 }))
		if !r.Partial || r.FileRequests != 3000 || len(r.Lines) > MaxPartBytes>>20 || unshared != 60 || first < 18*time.Hour {
			t.Errorf("%d of %d lines from %s, %d of the peak", len(r.Lines), r.FileRequests, from, unshared)
		}
		if then := r.Lines[0].Fleet; then.Engines != 2 || r.Fleet.Engines != 3 {
			t.Errorf("the fleet had %d engines at the peak, and %d at the end", then.Engines, r.Fleet.Engines)
		}
	}
	for want, o := range map[int]Options{1: {Model: "small"}, 90: {From: mustMoment(t, "1h"), To: mustMoment(t, "2h30m")}, 70: {Options: trace.Options{Limit: 70}}} {
		if r := mustRead(t, text, o); len(r.Lines) != want || r.Partial {
			t.Errorf("%d lines, want %d", len(r.Lines), want)
		}
	}
	pipe := struct{ io.Reader }{strings.NewReader(text)}
	if _, err := read(pipe, 0, Options{}); err == nil || !strings.Contains(err.Error(), "want a file") {
		t.Errorf("from a pipe: %v", err)
	}
}

func TestUnknownModelIsRejectedWithTheNamesInTheFile(t *testing.T) {
	text := "timestamp,input_tokens,output_tokens,model\n1799971200,100,10,llama\n"
	_, err := read(strings.NewReader(text), 0, Options{Model: "gpt-4"})
	if err == nil || !strings.Contains(err.Error(), `["llama"]`) || !strings.Contains(err.Error(), "alias") {
		t.Errorf("got %v, want the file's models and a word on aliases", err)
	}
}

func TestASurveysMemoryDoesNotGrowWithTheFile(t *testing.T) {
	longtest.SkipIfShort(t)
	const requests = 4 * maxBuckets
	s := newSurvey()
	for i := range requests {
		if err := s.add(&entry{Line: Line{Input: 100, Output: 10}, number: i + 1, millis: 1000 * float64(i)}); err != nil {
			t.Fatal(err)
		}
	}
	p := s.choosePart("", 0, 1e12, 1<<40)
	if buckets := len(s.models[""].buckets); buckets > maxBuckets || p.firstLine != 1 || p.lastLine != requests {
		t.Errorf("%d buckets, and the lines %d to %d", buckets, p.firstLine, p.lastLine)
	}
}

func TestDecompressionBombsAreRejectedEarly(t *testing.T) {
	longtest.SkipIfShort(t)
	const runs = 100_000
	line := fmt.Sprintf(`{"timestamp":0,"input_length":%d,"output_length":1,"kvca_version":1,"model":"m","units":[%s[1,1]],"fleet":{"engines":1}}`+"\n",
		128*runs, strings.Repeat("[1,1],", runs-1))
	for _, text := range []string{line, strings.Repeat(" \n", 1<<18)} {
		file := strings.NewReader(strings.Repeat(gzipped(text), 3000))
		_, err := read(file, file.Size(), Options{})
		if err == nil || !strings.Contains(err.Error(), "too large") || int64(file.Len()) < file.Size()*9/10 {
			t.Errorf("error %v, with %d of %d bytes left", err, file.Len(), file.Size())
		}
	}
	var models strings.Builder
	for i := range maxModels + 1 {
		fmt.Fprintf(&models, "1800000000,5,5,m%d\n", i)
	}
	if _, err := read(strings.NewReader("timestamp,input_tokens,output_tokens,model\n"+models.String()), 0, Options{}); err == nil || !strings.Contains(err.Error(), "models") {
		t.Errorf("with a model for each request: %v", err)
	}
}

func TestPeakOfLongPromptsLastsAQuarterOfAnHour(t *testing.T) {
	for input, want := range map[int]int{3000: 300, 130_000: 900} {
		var lines []*Line
		for second := range 1800 {
			l := &Line{Timestamp: 1000 * int64(second), Input: input, Output: 1}
			if second >= 300 {
				l.Cached = input - 100
			}
			lines = append(lines, l)
		}
		if got := len(Peak(lines)); got != want {
			t.Errorf("the peak of prompts of %d tokens lasts %d s, want %d", input, got, want)
		}
	}
}

package recording

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/tap"
	"kvca/router"
	"kvca/state/chain"
)

// version1 has a first turn, its follow-up, and a request that shares their first block.
const version1 = `{"timestamp":1000,"input_length":600,"output_length":200,"hash_ids":[4,7],"kvca_version":1,"request":1,"model":"m","units":[[1,6]],"cached_length":0,"duration_ms":500,"lost":2,"fleet":{"engines":2,"policy":"cost"}}
{"timestamp":2000,"input_length":1024,"output_length":200,"hash_ids":[4,9],"kvca_version":1,"request":2,"model":"m","units":[[1,6],[8,4]],"cached_length":800,"duration_ms":500,"after":1}
{"timestamp":3000,"input_length":600,"output_length":200,"hash_ids":[12,15],"kvca_version":1,"request":3,"model":"m","units":[[1,3],[12,3]],"cached_length":0,"duration_ms":500,"estimated":true}
`

func TestRequestsAreOrderedAndRenumbered(t *testing.T) {
	request := func(second, tokens, cached int64, blocks []uint64, marks ...chain.Mark) *tap.Request {
		return &tap.Request{
			Prompt: observe.Prompt{Chain: blocks, BlockSize: 1024, Bytes: 4 * tokens, Marks: marks}, Model: "m", Policy: "cost",
			Began: time.Duration(second) * time.Second, Duration: time.Second / 2, PromptTokens: tokens, CachedTokens: cached, OutputTokens: 200,
		}
	}
	end := chain.Mark{Bytes: 2400, Hash: 900}
	var out bytes.Buffer
	w := NewWriter(&out, func(string) Fleet { return Fleet{Engines: 2} })
	w.Add(map[string]*tap.Batch{
		"a":      {Cursor: tap.Cursor{Boot: "a"}, Now: 5 * time.Second, Requests: []*tap.Request{request(3, 600, -1, []uint64{101, 202}), request(1, 600, 0, []uint64{101, 102}, end)}},
		"b":      {Cursor: tap.Cursor{Boot: "b"}, Now: 65 * time.Second, Lost: 2, Requests: []*tap.Request{request(62, 1024, 800, []uint64{101, 102, 103}, end, chain.Mark{Bytes: 4090, Hash: 901})}},
		"silent": nil,
	}, 5*time.Second)
	want := strings.Replace(version1, `"cost"`, `"cost","with_unanswered":true`, 1)
	if err := w.Flush(); err != nil || out.String() != want {
		t.Errorf("error %v, and the trace:\n%s", err, &out)
	}
}

func TestBackendsAreRecordedAsNumbers(t *testing.T) {
	batch := &tap.Batch{Cursor: tap.Cursor{Boot: "a"}}
	for i, backend := range []string{"gpu-b:8000", "gpu-a:8000", "gpu-b:8000", ""} {
		batch.Requests = append(batch.Requests, &tap.Request{Model: "m", Backend: backend, Began: time.Duration(i) * time.Second, Duration: time.Second})
	}
	var out bytes.Buffer
	w := NewWriter(&out, func(string) Fleet { return Fleet{Engines: 2} })
	w.Add(map[string]*tap.Batch{"a": batch}, 0)
	if err := w.Flush(); err != nil || strings.Contains(out.String(), "gpu-") {
		t.Fatalf("error %v, and the trace:\n%s", err, &out)
	}
	var numbers []int
	for _, l := range mustRead(t, out.String(), Options{}).Lines {
		numbers = append(numbers, l.Engine)
	}
	if want := []int{1, 2, 1, 0}; !slices.Equal(numbers, want) {
		t.Errorf("the engines are %v, want %v", numbers, want)
	}
}

func TestEngineNumbersAreBounded(t *testing.T) {
	var numbers engineNumbers
	for i := range maxEngineNumbers {
		numbers.of(fmt.Sprint(i))
	}
	if further, first := numbers.of("further"), numbers.of("0"); further != 0 || first != 1 || len(numbers) != maxEngineNumbers {
		t.Errorf("a further backend has the number %d and the first %d, of %d", further, first, len(numbers))
	}
}

// The file is from kvca record of release 0.3.0, commit 19cec25, in front of its demo.
func TestATraceOfRelease030OpensWhole(t *testing.T) {
	const path = "testdata/release-0.3.0.jsonl"
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	r, err := Open(path, Options{})
	if err != nil {
		t.Fatal(err)
	}
	written := slices.Collect(strings.Lines(string(text)))
	if len(r.Lines) != len(written) || r.Fleet.Engines != 2 {
		t.Fatalf("%d of %d lines, and the fleet %+v", len(r.Lines), len(written), r.Fleet)
	}
	var start int64
	for i, l := range r.Lines {
		var want, got map[string]any
		again, _ := json.Marshal(l)
		if err := errors.Join(json.Unmarshal([]byte(written[i]), &want), json.Unmarshal(again, &got)); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			start = int64(want["timestamp"].(float64))
		}
		want["timestamp"] = want["timestamp"].(float64) - float64(start)
		want["hash_ids"] = nil // units has the same information at a finer granularity
		if !reflect.DeepEqual(got, want) {
			t.Errorf("line %d is read as %s", i+1, again)
		}
	}
}

func TestSessionWaitOfTheGatewayIsRecorded(t *testing.T) {
	for _, wait := range []time.Duration{router.AutoSessionWait, 0, time.Hour} {
		var out bytes.Buffer
		w := NewWriter(&out, func(string) Fleet { return Fleet{Engines: 1} })
		prompt := observe.Prompt{BlockSize: 512, Bytes: 400, Marks: []chain.Mark{{Bytes: 400, Hash: 1}}}
		request := &tap.Request{Prompt: prompt, Model: "m", Duration: time.Millisecond, PromptTokens: 100, OutputTokens: 7}
		w.Add(map[string]*tap.Batch{"a": {Now: time.Second, SessionWait: wait, Requests: []*tap.Request{request}}}, time.Second)
		if err := w.Flush(); err != nil {
			t.Fatal(err)
		}
		text := out.String()
		if r, err := read(&out, 0, Options{}); err != nil || r.Fleet.SessionLimit() != wait {
			t.Errorf("%v is recorded as %s; error %v", wait, text, err)
		}
	}
}

func TestUnansweredRequestsAndANewFleetSizeAreRecorded(t *testing.T) {
	request := func(second int, prompt uint64, unanswered string) *tap.Request {
		return &tap.Request{
			Prompt: observe.Prompt{BlockSize: 512, Bytes: 400, Marks: []chain.Mark{{Bytes: 400, Hash: prompt}}}, Model: "m", Unanswered: unanswered,
			Began: time.Duration(second) * time.Second, Duration: time.Millisecond, PromptTokens: 100, OutputTokens: 77,
		}
	}
	var out bytes.Buffer
	engines, resized := 2, ""
	w := NewWriter(&out, func(string) Fleet { return Fleet{Engines: engines} })
	w.OnResize = func(model string, from, to int) { resized += fmt.Sprint(model, from, to) }
	poll := func(second time.Duration, answered *tap.Request, unanswered ...*tap.Request) {
		b := &tap.Batch{Cursor: tap.Cursor{Boot: "a"}, Now: second * time.Second, Requests: []*tap.Request{answered}, Unanswered: append([]*tap.Request{}, unanswered...)}
		w.Add(map[string]*tap.Batch{"a": b}, b.Now)
	}
	poll(5, request(1, 1, ""), request(2, 2, tap.Refused), request(3, 3, tap.Abandoned))
	engines = 4
	poll(8, request(7, 2, "")) // a retry of the rejected request
	poll(10, request(9, 4, ""))
	if err := w.Flush(); err != nil || w.Recorded != 5 || w.Unanswered != 2 || resized != "m2 4" {
		t.Errorf("error %v, %d recorded, %d unanswered, resized %q", err, w.Recorded, w.Unanswered, resized)
	}
	r, err := read(&out, 0, Options{})
	if err != nil {
		t.Fatal(err)
	}
	steady, fleet := r.Steady()
	if len(r.Lines) != 4 || r.Lines[1].Unanswered != tap.Abandoned || r.Lines[1].Output != 77 || r.Fleet.Engines != 4 || len(steady) != 3 || fleet.Engines != 2 {
		t.Errorf("%d lines, the second %+v; %d of them on %+v", len(r.Lines), r.Lines[1], len(steady), fleet)
	}
	for _, words := range []string{"between 2 and 4 engines", "2 of 5 requests (40 %)", "1 of those were sent again"} {
		if !strings.Contains(strings.Join(r.Warnings, ";"), words) {
			t.Errorf("want %q in %q", words, r.Warnings)
		}
	}
}

func TestFilesAreReadOrRejectedWithALineNumber(t *testing.T) {
	packed := gzipped(version1)
	edit := func(old, new string) string { return strings.Replace(version1, old, new, 1) }
	for name, c := range map[string]struct {
		text  string
		lines int
		says  string
	}{
		"whole":           {version1, 3, "lost 2 requests"},
		"from Windows":    {"\xef\xbb\xbf" + strings.ReplaceAll(version1, "\n", "\r\n\r\n"), 3, ""},
		"no last newline": {strings.TrimSpace(version1), 3, ""},
		"gzipped":         {packed, 3, ""},
		"cut":             {version1[:len(version1)-20], 2, "truncated in line 3"},
		"gzipped and cut": {packed[:len(packed)-20], 2, "truncated in line 3"},
		"a cut table":     {"time,input_tokens,output_tokens\n2026-01-01 00:00:00,5,5\n2026-01-01 00:0", 1, "truncated in line 3"},
		"a short row":     {"time,input_tokens,output_tokens\n2026-01-01 00:00:00,5,5\n2026-01-01 00:0\n", 1, "line 3: it has 1 cells"},
		"a column lacks":  {"time,input_tokens,answer\n2026-01-01 00:00:00,5,5\n", 0, "line 1: the header lacks a column such as output_tokens"},
		"empty":           {"", 0, "empty"},
		"two recordings":  {version1 + version1, 0, "line 4: request 1 is also in line 1"},
		"no JSON":         {edit(`"after":1`, "?"), 2, "line 2: want a request"},
		"a later version": {edit(`"kvca_version":1`, `"kvca_version":2`), 0, "line 1: kvca_version is 2"},
		"too many units":  {edit("[8,4]", "[8,18446744073709551615]"), 0, "line 2: units has"},
		"no fleet":        {edit("fleet", "other"), 0, `lacks "fleet"`},
	} {
		lines, said := 0, ""
		if r, err := read(strings.NewReader(c.text), 0, Options{}); err != nil {
			said = err.Error()
		} else {
			lines, said = len(r.Lines), strings.Join(r.Warnings, "; ")
		}
		if lines != c.lines || !strings.Contains(said, c.says) {
			t.Errorf("%s: %d lines and %q, want %d and %q", name, lines, said, c.lines, c.says)
		}
	}
}

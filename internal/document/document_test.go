package document

import (
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

// encode returns text in UTF-16LE, which Windows calls "Unicode". mark adds a byte order mark.
func encode(text string, mark bool) []byte {
	var b []byte
	if mark {
		b = []byte{0xff, 0xfe}
	}
	for _, u := range utf16.Encode([]rune(text)) {
		b = append(b, byte(u), byte(u>>8))
	}
	return b
}

func TestValuesStayAsTheyWereWritten(t *testing.T) {
	const text = "a: 010\nb: 1.10\nc: True\nd: [1_000, 0x10, ~]\ne: {f: '1', g: \"\\u00e9\"}\nh: |\n  line\ni:\nj: [{k: [llama3:8b, l: m]}]\n"
	v, faults := Read([]byte(text))
	if len(faults) > 0 {
		t.Fatal(faults)
	}
	for key, want := range map[string]string{"a": "010", "b": "1.10", "c": "True", "d": "[1_000, 0x10, null]", "e": `{f: 1, g: "é"}`, "h": `"line\n"`, "i": "null", "j": "[{k: [llama3:8b, {l: m}]}]", "none": "null"} {
		if got := v.Of(key).String(); got != want {
			t.Errorf("%s: got %s, want %s", key, got, want)
		}
	}
}

func TestFilesAsProgramsSaveThem(t *testing.T) {
	const text = "listen: :80\nbackend:\n  - http://a:1\n"
	want, _ := Read([]byte(text))
	for name, saved := range map[string]string{
		"byte order mark": "\xef\xbb\xbf" + text, "mark and comment": "\xef\xbb\xbf# ours\n" + text,
		"PowerShell": string(encode(strings.ReplaceAll(text, "\n", "\r\n"), true)),
		"Windows":    strings.ReplaceAll(text, "\n", "\r\n"), "old Mac": strings.ReplaceAll(text, "\n", "\r"),
		"from a web page": strings.ReplaceAll(text, " ", "\u00a0"), "Latin-1 in a comment": text + "# caf\xe9\n", "with a header": "---\n" + text + "...\n",
	} {
		got, faults := Read([]byte(saved))
		if len(faults) > 0 || got.String() != want.String() {
			t.Errorf("%s: got %v, %v", name, got, faults)
		}
	}
}

func TestInvisibleCausesOfErrorsAreExplained(t *testing.T) {
	for want, text := range map[string][]byte{
		"as UTF-16 without":  encode("listen: :80\n", false),
		"a second document":  []byte("a: b\n---\nc: d\n"),
		"nests 40 deep":      []byte(strings.Repeat("[", 40)),
		"invalid YAML":       []byte("a: ["),
		"indent by spaces":   []byte("a:\n\tb: c\n"),
		"lines: remove them": []byte("```yaml\na: b\n```\n"),
	} {
		if _, faults := Read(text); len(faults) != 1 || !strings.Contains(faults[0].Error(), want) {
			t.Errorf("%.20q: got %v, want %q", text, faults, want)
		}
	}
	for want, text := range map[string]string{
		"not UTF-8": "a: caf\xe9\n", "YAML's Anchor": "a: &x b\n", "YAML's Tag": "a: !!str b\n", "YAML's Alias": "b: &x c\na: *x\n",
	} {
		if v, _ := Read([]byte(text)); v.Of("a").Kind != Unreadable || !strings.Contains(v.Of("a").Is(), want) {
			t.Errorf("%q: got %q, want %q", text, v.Of("a").Is(), want)
		}
	}
}

func TestDuplicateKeyIsMarked(t *testing.T) {
	v, _ := Read([]byte("a: 1\nb: 2\na: 3\n"))
	if len(v.Fields) != 3 || v.Fields[2].First != 1 || v.Fields[1].First != 0 || v.Of("a").Text != "1" {
		t.Errorf("got %+v", v.Fields)
	}
}

func TestAnUnreadableDocumentHasAFault(t *testing.T) {
	for _, text := range []string{"!tag {a: b}", "&anchor\na: b", "\xff"} {
		if v, faults := Read([]byte(text)); v.Kind != Unreadable || len(faults) != 1 {
			t.Errorf("%q is read as %v, %v", text, v, faults)
		}
	}
}

// withoutLines returns v without line numbers, so that values can be compared regardless of
// position.
func withoutLines(v Value) Value {
	v.Line = 0
	for i := range v.List {
		v.List[i] = withoutLines(v.List[i])
	}
	for i := range v.Fields {
		v.Fields[i].Line, v.Fields[i].Value = 0, withoutLines(v.Fields[i].Value)
	}
	return v
}

func FuzzWhatIsWrittenIsReadBack(f *testing.F) {
	f.Add("a: [b, {c: d}, 'e: f', \"\\x00\", null, 'null', :, a:]\n")
	f.Add("0: [0,000000, '0:null', 'a:NULL', 'a:true', 'a:null:1', 'a:1:null']")
	f.Add("- 1.10\n- ~\n- |\n  x\n")
	f.Fuzz(func(t *testing.T, text string) {
		v, faults := Read([]byte(text))
		if len(faults) > 0 || !whole(v) {
			return
		}
		again, faults := Read([]byte(v.String()))
		if len(faults) > 0 || !reflect.DeepEqual(withoutLines(v), withoutLines(again)) {
			t.Fatalf("%q is written as %s and read as %v, %v", text, v, again, faults)
		}
	})
}

// whole reports whether v has no unreadable value and no duplicate key.
func whole(v Value) bool {
	ok := v.Kind != Unreadable
	for _, e := range v.List {
		ok = ok && whole(e)
	}
	for _, f := range v.Fields {
		ok = ok && f.First == 0 && whole(f.Value)
	}
	return ok
}

func TestCommentSyntaxOfOtherLanguagesIsReported(t *testing.T) {
	if _, faults := Read([]byte("// exported\n{\"a\":1}")); len(faults) != 1 || !strings.Contains(faults[0].Text, "// comment") {
		t.Errorf("faults %v", faults)
	}
}

func TestBools(t *testing.T) {
	for text, want := range map[string]bool{"true": true, "True": true, "TRUE": true, "yes": true, "on": true, "1": true, "false": false, "No": false, "off": false, "0": false} {
		if got, err := Bool(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "maybe", "2", "truee"} {
		if _, err := Bool(text); err == nil || !strings.Contains(err.Error(), "want true or false") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestSizes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "4096": 4096, "1KiB": 1 << 10, "96MiB": 96 << 20, "2 GiB": 2 << 30, "8589934591GiB": 8589934591 << 30,
		"1Gi": 1 << 30, "1G": 1e9, "1GB": 1e9, "96mib": 96 << 20, "500k": 5e5, "512 bytes": 512, "1.5GiB": 3 << 29, "0.5Mi": 1 << 19,
	} {
		if got, err := Size(text); err != nil || got != want {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "MiB", "-1", "1.5", "1.5 bytes", "1KiBMiB", "96MBit", "8589934592GiB", "9223372036854775808", "1e30G", "0x10", "1,024", "NaN", "-0.5G", "1 000"} {
		if got, err := Size(text); err == nil {
			t.Errorf("%q was taken as %d", text, got)
		} else if !strings.Contains(err.Error(), "want bytes") {
			t.Errorf("%q: %v does not say what would be right", text, err)
		}
	}
}

func TestDurations(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "500ms": 500 * time.Millisecond, "1m30s": 90 * time.Second, "30": 30 * time.Second, "0.5": 500 * time.Millisecond,
		"1d": 24 * time.Hour, "5 min": 5 * time.Minute, "10 minutes": 10 * time.Minute, "1 m": time.Minute, "20 ms": 20 * time.Millisecond, "2 Days": 48 * time.Hour,
		"30S": 30 * time.Second, "20 MS": 20 * time.Millisecond, "1H30M": 90 * time.Minute,
	} {
		if got, err := Duration(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "s", "soon", "1:30", "1e300d", "NaN", "Inf", "1 month", "1M", "1,5s"} {
		if d, err := Duration(text); err == nil || !strings.Contains(err.Error(), "want one such as") {
			t.Errorf("%q: %v, %v", text, d, err)
		}
	}
}

func TestWholeNumbersAsProgramsWriteThem(t *testing.T) {
	for text, want := range map[string]int{"1200": 1200, "1200.0": 1200, "1e+06": 1000000, "1.2E3": 1200, "1.000": 0, "1.5": 0, "1e-1": 0, "1e99": 0, "1,000": 0, ".0": 0} {
		if got, err := Int(text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
}

func TestShortTextsOfPunctuationAreReadBack(t *testing.T) {
	const alphabet = "0a_./:=@%+*-"
	for _, a := range alphabet {
		for _, b := range alphabet {
			for _, c := range alphabet {
				text := Value{Kind: Scalar, Text: "0" + string([]rune{a, b, c})}
				v := Value{Kind: Mapping, Fields: []Field{{Key: text.Text, Value: Value{Kind: Sequence, List: []Value{text, text}}}}}
				again, faults := Read([]byte(v.String()))
				if len(faults) > 0 || !reflect.DeepEqual(withoutLines(v), withoutLines(again)) {
					t.Errorf("%s is read as %v, %v", v, again, faults)
				}
			}
		}
	}
}

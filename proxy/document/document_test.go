package document

import (
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

// encode writes a text as Windows does where it says "Unicode".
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
		"Windows": strings.ReplaceAll(text, "\n", "\r\n"), "old Mac": strings.ReplaceAll(text, "\n", "\r"),
		"from a web page": strings.ReplaceAll(text, " ", "\u00a0"), "Latin-1 in a comment": text + "# caf\xe9\n", "with a header": "---\n" + text + "...\n",
	} {
		got, faults := Read([]byte(saved))
		if len(faults) > 0 || got.String() != want.String() {
			t.Errorf("%s: got %v, %v", name, got, faults)
		}
	}
}

func TestCausesThatCannotBeSeenAreNamed(t *testing.T) {
	for want, text := range map[string][]byte{
		"is UTF-16: save it as UTF-8": encode("listen: :80\n", true),
		"is UTF-16":                   encode("listen: :80\n", false),
		"a second document":           []byte("a: b\n---\nc: d\n"),
		"nests 40 deep":               []byte(strings.Repeat("[", 40)),
		"invalid YAML":                []byte("a: ["),
		"indent by spaces":            []byte("a:\n\tb: c\n"),
		"lines: remove them":          []byte("```yaml\na: b\n```\n"),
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

func TestKeyThatStandsThereTwiceIsMarked(t *testing.T) {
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

// withoutLines is a value as another place in a file would have it.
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

// whole is whether nothing in a value is unreadable or there twice.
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

func TestCommentsOfOtherLanguagesAreNamed(t *testing.T) {
	if _, faults := Read([]byte("// exported\n{\"a\":1}")); len(faults) != 1 || !strings.Contains(faults[0].Text, "// comment") {
		t.Errorf("faults %v", faults)
	}
}

package bodyfilter

import (
	"bytes"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/state/cbr"
)

func TestBatchedEditsEqualSequentialEdits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const body = "abcdefghijklmnopqrstuvwxyz"
		buffer := append(make([]byte, 0, len(body)+rapid.IntRange(0, 20).Draw(t, "room")), body...)
		d := Draft{Text: Text{Data: buffer}, OwnsBuffer: rapid.Bool().Draw(t, "owns")}
		owned, want := d.OwnsBuffer, body
		places := rapid.SliceOfNDistinct(rapid.IntRange(0, len(body)), 1, 12, rapid.ID).Draw(t, "places")
		slices.Sort(places)
		slices.Reverse(places)
		for pair := range slices.Chunk(places, 2) {
			span, text := cbr.Span{Start: pair[len(pair)-1], End: pair[0]}, rapid.StringMatching(`[0-9]{0,9}`).Draw(t, "text")
			d.Replace(span, []byte(text))
			want = want[:span.Start] + text + want[span.End:]
		}
		announced := d.CopyBytes() > 0
		d.Write()
		copied := &d.Data[:1][0] != &buffer[0]
		if string(d.Data) != want || copied != announced || copied == (owned && len(want) <= cap(buffer)) {
			t.Fatalf("got %q, want %q; copied %t, announced %t", d.Data, want, copied, announced)
		}
		if copied && string(buffer) != body {
			t.Fatalf("the original is now %q", buffer)
		}
	})
}

// drawBody returns an object with long and short values, in which names repeat and are spelled in
// several ways.
func drawBody(t *rapid.T) string {
	names := []string{
		"model", "messages", "system", "tools", "priority", "PRIORITY", `pri\u006frity`, "lora_id", "nvext", "cache_salt", `Cache\u005fsalt`, "a",
	}
	values := []string{
		`1`, `null`, `""`, `"m"`, `{"top_k":1}`, `"Time: 1\nPAD\nTime: 2"`, `{"top_k":"PAD"}`, `[` + strings.Repeat("10,", 40) + `1]`, `[1,{"content":{"uuid":1}}]`,
		`[{"role":"system","content":"Time: 1\n\"PAD"},{"content":[{"UUID":"u"},{"text":"PAD","uuid":null}]}]`,
	}
	gap := func() string { return rapid.SampledFrom([]string{"", "", " ", "\n "}).Draw(t, "gap") }
	var members []string
	for range rapid.IntRange(0, 14).Draw(t, "members") {
		name, value := rapid.SampledFrom(names).Draw(t, "name"), rapid.SampledFrom(values).Draw(t, "value")
		members = append(members, fmt.Sprintf(`%s"%s":%s%s%s`, gap(), name, gap(), value, gap()))
	}
	return strings.ReplaceAll("{"+strings.Join(members, ",")+"}"+gap(), "PAD", strings.Repeat("} ]", 30))
}

func someRules() []*Rules {
	twice := func(value []byte) []byte { return slices.Concat([]byte("["), value, []byte(",0]")) }
	part := &Rules{Rewrite: []Rewrite{{Name: "uuid", To: twice}}}
	tenant := Steering{}.Rules()
	tenant.Rewrite = []Rewrite{{Name: "cache_salt", To: twice, Default: "salt"}}
	tenant.Within = append(tenant.Within, Within{"*", &Rules{Within: []Within{{"content", part}}}})
	return []*Rules{nil, &tenant, {Strip: []string{"system", "a"}}, {Set: []Member{{Name: "priority", Value: "1", Raw: true}}}}
}

// longValuesOf returns the long values that the encoder finds in a body, with or without a model.
func longValuesOf(body []byte) cbr.LongValues {
	var e cbr.Encoder
	_, _ = e.Encode(cbr.Chat, body, nil, io.Discard)
	return e.LongValues()
}

// The reference implementation ignores long values. It copies the body once to apply the rules, and
// again to drop system lines.
func TestLongValuesAndEditsInPlaceChangeNoResult(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		plain := []byte(drawBody(t))
		d := Draft{Text: Text{Data: slices.Grow(bytes.Clone(plain), SpareBytes), Long: longValuesOf(plain)}, OwnsBuffer: true}
		for range 3 {
			rules := rapid.SampledFrom(someRules()).Draw(t, "rules")
			var wantRefused string
			plain, wantRefused, _ = rules.Apply(plain)
			if refused, err := d.Collect(rules); refused != wantRefused || err != nil {
				t.Fatalf("refused for %q, %v; want %q", refused, err, wantRefused)
			}
			if rapid.Bool().Draw(t, "drops lines") {
				plain = withoutLines(plain, []string{"Time:"})
				d.DropSystemLines([]string{"Time:"})
			}
			d.Write()
			found, err := d.Find("*")
			if want, _ := Find(plain, "*"); !bytes.Equal(d.Data, plain) || !reflect.DeepEqual(found, want) || err != nil {
				t.Fatalf("got  %s\nwant %s\nfound %q, %v", d.Data, plain, found, err)
			}
		}
	})
}

func TestLongValuesAreNotReadAgainAfterEdits(t *testing.T) {
	d := Draft{Text: Text{Data: []byte(`{"priority":1,"system":"Time: 1\n` + strings.Repeat("x", 100) + `#","n":2}`)}}
	if _, err := d.Collect(&Rules{Strip: []string{"priority"}}); err != nil {
		t.Fatal(err)
	}
	d.DropSystemLines([]string{"Time:"})
	d.Write()
	d.Data[bytes.IndexByte(d.Data, '#')] = '"' // a parser that read this value again would fail
	if found, err := d.Find("n"); err != nil || len(found) != 1 {
		t.Errorf("%s: found %q, %v", d.Data, found, err)
	}
}

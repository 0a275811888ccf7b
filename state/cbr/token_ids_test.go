package cbr

import (
	"bytes"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestRequestReportsTokenIDs(t *testing.T) {
	for _, c := range []struct {
		endpoint Endpoint
		fields   string
		want     bool
	}{
		{Completions, `"prompt":[1,2]`, true},
		{Completions, `"prompt":[[1,2],[3]]`, true},
		{Completions, `"prompt":"12"`, false},
		{Completions, `"prompt":["a","b"]`, false},
		{Completions, `"prompt":"a","prompt_embeds":"AAAA"`, true},
		{Complete, `"prompt":["a",12]`, true},
		{Generate, `"input_ids":[1,2]`, true},
		{Generate, `"text":"a","sampling_params":{"stop_token_ids":[2]}`, true},
		{Generate, `"text":"a","sampling_params":{"stop_token_ids":[]}`, false},
		{TokenIDs, `"token_ids":[1]`, true},
		{OllamaGenerate, `"prompt":"a","context":[1,2]`, true},
		{Other, `"input":[[1,2]]`, true},
		{Other, `"input":["a"]`, false},
		{Responses, `"input":[{"role":"user","content":"a","n":1}]`, false},
		{Chat, `"messages":[],"logit_bias":{"7":1}`, true},
		{Chat, `"messages":[],"logit_bias":{},"stop_token_ids":null`, false},
	} {
		if _, req := encoded(t, c.endpoint, `{"model":"m",`+c.fields+`}`, nil); req.HasTokenIDs != c.want {
			t.Errorf("%v with %s: got %v", c.endpoint, c.fields, req.HasTokenIDs)
		}
	}
}

// A space before each comma keeps all IDs off the fast path.
func TestShortIDsAreEncodedLikeAnyNumber(t *testing.T) {
	number := rapid.OneOf(
		rapid.Map(rapid.IntRange(0, 200_000), strconv.Itoa),
		rapid.StringMatching(`[1-9][0-9]{0,4}0{0,8}`),
		rapid.SampledFrom([]string{"0", "-10", "1.50", "10e1", "1E2", "007", "1:", "1/", "1\xb1", "", "null", `"a"`, "[10]"}),
	)
	places := []struct {
		endpoint    Endpoint
		open, close string
	}{
		{Completions, `"prompt":[1`, `]`},
		{Completions, `"prompt":[[1`, `],[20]]`},
		{TokenIDs, `"token_ids":[1`, `]`},
		{Generate, `"input_ids":[[1`, `]]`},
		{Chat, `"tools":[{"enum":[1`, `]}]`},
	}
	rapid.Check(t, func(t *rapid.T) {
		place := rapid.SampledFrom(places).Draw(t, "place")
		ids := append([]string{""}, rapid.SliceOfN(number, 0, 12).Draw(t, "ids")...)
		encode := func(comma string) (string, bool) {
			var out bytes.Buffer
			_, err := New().Encode(place.endpoint, []byte(`{"model":"m",`+place.open+strings.Join(ids, comma)+place.close+`}`), nil, &out)
			return out.String(), err == nil
		}
		want, wantOK := encode(" ,")
		for _, comma := range []string{",", ", ", ",\n  "} {
			if got, ok := encode(comma); got != want || ok != wantOK {
				t.Fatalf("with %q: %q, %t; want %q, %t", comma, got, ok, want, wantOK)
			}
		}
	})
}

// The encoding of these IDs is longer than their JSON.
func TestLongListOfShortIDsIsEncodedAsWithSpaces(t *testing.T) {
	ids := func(comma string) string { return `{"model":"m","prompt":[` + strings.Repeat("10"+comma, 5000) + `1]}` }
	wantSame(t, Completions, ids(","), ids(" ,"))
}

func TestInputsCountTheTextsOfTheLastList(t *testing.T) {
	for fields, want := range map[string]int64{
		`"input":[[1,2,3,4,5,6,7,8],[9]]`:   2,
		`"input":[1,2,3,4,5,6,7,8]`:         0,
		`"input":["a",1,2,3,4,5,6,7,8]`:     9,
		`"input":["a","b"],"input":["c"]`:   1,
		`"input":["a","b"],"input":[1]`:     0,
		`"input":["a","b"],"input":null`:    0,
		`"documents":["a","b"],"input":"c"`: 2,
	} {
		if _, req := encoded(t, Other, `{"model":"m",`+fields+`}`, nil); req.Inputs != want {
			t.Errorf("%s: %d inputs, want %d", fields, req.Inputs, want)
		}
	}
}

func TestNumbersAreMediaOnlyInMediaFields(t *testing.T) {
	for fields, want := range map[string]bool{`"input":[[1,2]]`: false, `"audio":[1,2]`: true, `"input":[{"audio":[1,2]}]`: true} {
		if _, req := encoded(t, Other, `{"model":"m",`+fields+`}`, nil); req.Media != want {
			t.Errorf("%s: media %t", fields, req.Media)
		}
	}
}

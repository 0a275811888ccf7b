package cbr

import "testing"

func TestRequestTellsOfTokenIDs(t *testing.T) {
	for _, c := range []struct {
		endpoint Endpoint
		members  string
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
		if _, req := encoded(t, c.endpoint, `{"model":"m",`+c.members+`}`, nil); req.HasTokenIDs != c.want {
			t.Errorf("%v with %s: got %v", c.endpoint, c.members, req.HasTokenIDs)
		}
	}
}

package answer

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/internal/apierror"
)

const someUsage = `"usage": {"prompt_tokens":700,"completion_tokens":3,"prompt_tokens_details":{"cached_tokens":512}}`

func TestUsageIsFoundWhereverItStandsAndHoweverItComes(t *testing.T) {
	long := strings.Repeat(`word \"usage\" `, 3000)
	for name, text := range map[string]string{
		"at the end":        `{"text":"` + long + `",` + someUsage + `}`,
		"before a text":     `{` + someUsage + `,"text":"` + long + `"}`,
		"before a null":     `{` + someUsage + `,"text":"` + long + `","other":{"usage":null}}`,
		"behind another":    `{"usage":{"prompt_tokens":1},"text":"` + long + `",` + someUsage + `}`,
		"right behind that": `{"usage":{"prompt_tokens":1},` + someUsage + `}`,
	} {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				var s usageScanner
				for rest := []byte(text); len(rest) > 0; {
					n := min(len(rest), rapid.SampledFrom([]int{1, 2, 5, 6, 7, 8, 100, 5000, 40000}).Draw(t, "piece"))
					s.feed(rest[:n])
					rest = rest[n:]
				}
				if got, want := s.end(), (Usage{700, 512, 3}); got != want {
					t.Errorf("found %+v, want %+v", got, want)
				}
			})
		})
	}
}

func TestUsageInALongEventIsCounted(t *testing.T) {
	w := &Scanner{style: apierror.Responses, Events: true}
	w.knownEvents = true
	text := "event: response.completed\ndata: {\"response\":{\"instructions\":\"" + strings.Repeat("rule ", maxLine/4) + "\"," + someUsage + "}}\n\n"
	for rest := text; rest != ""; {
		n := min(len(rest), chunkBytes)
		w.Feed([]byte(rest[:n]))
		if rest = rest[n:]; rest != "" && w.sawLast {
			t.Fatal("the last event is over before its end")
		}
	}
	w.End()
	if u, ok := w.Usage(); !ok || u != (Usage{700, 512, 3}) || !w.sawLast {
		t.Errorf("found %+v, %v; last event over: %v", u, ok, w.sawLast)
	}
}

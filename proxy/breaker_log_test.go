package proxy

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestOpeningBreakerLogsItsErrorAndNoWordOfTheEngine(t *testing.T) {
	for want, answer := range map[string]http.HandlerFunc{
		"status 502":        answers(502, "application/json", `{"error":{"message":"secret prompt"}}`),
		"EOF":               func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"reported an error": answers(200, "text/event-stream", `data: {"error":{"message":"secret prompt","code":500}}`+"\n\n"),
	} {
		simtest.Test(t, func(t *testing.T) {
			g := newRig(t, 2, inMemory(t))
			g.engines[0].answer(answer)
			for i := range 20 {
				g.expect(200, "/v1/chat/completions", chat(long(i, 600)))
			}
			line := regexp.MustCompile(`breaker opened.*`).FindString(g.log.String())
			if !strings.Contains(line, want) || strings.Contains(line, "secret") {
				t.Errorf("got the line %q, want %q in it", line, want)
			}
		})
	}
}

package engine

import (
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestLlamaCppAnswersAnOverflowWithItsError(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{Profile: tenBlocks, LlamaCpp: true})
		for _, stream := range []bool{false, true} {
			w := ask(t, s, "/v1/completions", m{"prompt": words(40, 1), "max_tokens": 30, "n": 2, "stream": stream})
			if !strings.Contains(w.Body.String(), errContextExceeded.Message) {
				t.Errorf("stream %t: status %d, %s", stream, w.Code, w.Body)
			}
		}
	})
}

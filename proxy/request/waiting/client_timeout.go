package waiting

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"kvca/internal/headers"
	"kvca/router/place"
)

// codexTimeout is the time after which Codex retries a request, even if it gets keep-alives. Codex
// does not send its timeout in a header.
const codexTimeout = 5 * time.Minute

// FirstTokenTimeout returns how long all programs between the gateway and a stream's user wait for
// the first token, or 0 if that is unknown. stated is the value that the operator has configured,
// or 0. A shorter timeout that is known for the client overrides it.
//
// A timeout header describes only the program that wrote it. Part T of `make e2e` tests the
// programs that are named here, and part E tests the agents.
func FirstTokenTimeout(h http.Header, stated time.Duration) time.Duration {
	own, userAgent := NamedTimeout(h), headers.First(h, "User-Agent")
	// Codex calls itself codex_cli_rs or Codex Desktop. Inside an editor, it takes the editor's
	// name.
	isCodex := hasPrefixFold(userAgent, "codex") || h["X-Codex-Turn-Metadata"] != nil
	if isCodex {
		own = min(cmp.Or(own, codexTimeout), codexTimeout)
	}
	switch {
	case stated > 0:
		return min(cmp.Or(own, stated), stated)
	case isCodex, strings.HasPrefix(userAgent, "claude-cli/"):
		return own
	case headers.First(h, "X-Stainless-Raw-Response") == "true":
		return 0 // This is LiteLLM. It sends its own timeout, and by default forwards no keep-alives to its client.
	case headers.First(h, "X-Stainless-Lang") != "":
		return min(own, place.MinAutoTimeout) // an SDK, which LangChain may wrap with this shorter timeout
	}
	return own // from a header that the client's author has set
}

func hasPrefixFold(s, prefix string) bool {
	return len(s) >= len(prefix) && strings.EqualFold(s[:len(prefix)], prefix)
}

package waiting

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"kvca/internal/headers"
	"kvca/router/place"
)

// codexTimeout is when Codex sends a request again, whatever keep-alives it gets. It names no timeout.
const codexTimeout = 5 * time.Minute

// FirstTokenTimeout returns for how long the whole chain up to a stream's user waits for the first token, or 0 if that is unknown. stated
// is the operator's word for that, or 0. A client that is known to leave sooner overrides it.
//
// A header tells only of the program that wrote it. Part T of `make e2e` runs the programs that are named here, and part E the agents.
func FirstTokenTimeout(h http.Header, stated time.Duration) time.Duration {
	own, userAgent := NamedTimeout(h), headers.First(h, "User-Agent")
	isCodex := hasPrefixFold(userAgent, "codex") // such as codex_cli_rs and Codex Desktop
	if isCodex {
		own = min(cmp.Or(own, codexTimeout), codexTimeout)
	}
	switch {
	case stated > 0:
		return min(cmp.Or(own, stated), stated)
	case isCodex, strings.HasPrefix(userAgent, "claude-cli/"):
		return own
	case headers.First(h, "X-Stainless-Raw-Response") == "true":
		return 0 // LiteLLM calls the SDK so. It names its own timeout, and by default passes no keep-alive on to its client.
	case headers.First(h, "X-Stainless-Lang") != "":
		return min(own, place.MinAutoTimeout) // an SDK, around which LangChain allows that much silence
	}
	return own // of a header that the client's author has set
}

func hasPrefixFold(s, prefix string) bool {
	return len(s) >= len(prefix) && strings.EqualFold(s[:len(prefix)], prefix)
}

package answer

import (
	"bytes"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
)

// vLLM and SGLang end an aborted answer in good form, whether the abort was asked for or the engine stops:
//
//   - chats, completions and token ids: the finish_reason is "abort"
//   - messages: there is no stop_reason
//   - responses: the status is "cancelled". vLLM says that only for some models, and else "completed".
//   - SGLang's /generate: the finish_reason has the type "abort"
//   - any of them, if it still waited in the engine: it ends without a single token

// bodyTailBytes is how much of an unstreamed answer waits for its end. A member that shows an abort is shorter.
const bodyTailBytes = 64

// markAborted takes the first sign of an abort. Further ones have the same cause.
func (w *Scanner) markAborted() {
	if !w.Aborted && w.guarded && !w.signs.NeverAborts {
		w.Aborted = true
		w.suspend()
	}
}

// scanFinishReason takes the text from a chunk's finish_reason on. An engine that fails a request before its first
// token, and does not say why, has as a rule had no room for it.
func (w *Scanner) scanFinishReason(reason []byte) {
	switch failure := w.signs.FailureReason; {
	case bytes.HasPrefix(reason, []byte(`"abort"`)):
		w.markAborted()
	case failure != "" && bytes.HasPrefix(reason, []byte(failure)):
		w.Failed, w.complete = true, true
		w.ErrorText = []byte("The finish_reason is " + failure + ".")
		if !w.opened {
			w.Cause = backend.QueueFull
		}
		w.suspend()
	}
}

// scanBody takes the latest bytes of an unstreamed answer, behind up to bodyTailBytes of those before. last says
// that the answer ends with them.
func (w *Scanner) scanBody(b []byte, last bool) {
	switch {
	case w.style == apierror.Anthropic:
		w.isMessage = w.isMessage || hasMember(b, `"type"`, `"message"`)
		w.hasStopReason = w.hasStopReason || hasMember(b, `"stop_reason"`, `"`)
		if last && w.isMessage && !w.hasStopReason {
			w.markAborted()
		}
	case w.style == apierror.Responses:
		if !w.WantsStatus && (hasMember(b, `"status"`, `"cancelled"`) || hasMember(b, `"output_tokens"`, "0")) {
			w.markAborted()
		}
	case w.showsAbort(b), w.signs.FailureReason != "" && hasMember(b, `"finish_reason"`, w.signs.FailureReason): // a failure would have a status
		w.markAborted()
	}
	switch {
	case w.suspended:
		w.withheld = len(b)
	case last:
		w.withheld = 0
	default:
		w.withheld = min(len(bytes.TrimLeft(b, " \t\r\n")), bodyTailBytes)
	}
}

// feedOverlong takes the next piece of a line that is too long to keep. vLLM joins the tokens of a slow reader into one event.
func (w *Scanner) feedOverlong(b []byte) {
	w.feedUsage(b)
	w.lineTail = append(w.lineTail, b[:min(len(b), bodyTailBytes)]...)
	if (w.style == apierror.OpenAI || w.Native) && (w.showsAbort(w.lineTail) || w.showsAbort(b)) {
		w.markAborted()
	}
	if len(b) <= bodyTailBytes {
		b = w.lineTail
	}
	w.lineTail = append(w.lineTail[:0], b[max(len(b)-bodyTailBytes, 0):]...)
}

// showsAbort reports whether a text has an abort as its finish_reason.
func (w *Scanner) showsAbort(b []byte) bool {
	if !bytes.Contains(b, []byte(`bort"`)) { // from a rare byte on
		return false
	}
	return hasMember(b, `"finish_reason"`, `"abort"`) || w.Native && hasMember(b, `"type"`, `"abort"`)
}

// hasMember reports whether a JSON text has a member of that name, at any depth, whose value begins so. name
// includes its quotes.
func hasMember(b []byte, name, value string) bool {
	for b = valueOf(b, name); b != nil; b = valueOf(b, name) {
		if bytes.HasPrefix(b, []byte(value)) {
			return true
		}
	}
	return false
}

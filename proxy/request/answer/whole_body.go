package answer

import (
	"bytes"

	"kvca/internal/jsonwalk"
	"kvca/proxy/request/apierror"
)

// wholeBody is what a Scanner keeps of a response that is not streamed, in addition to its facts.
type wholeBody struct {
	wantsJSON bool // anything but a response in JSON is a defect
	// spaceWentAhead says that the client was sent the status and leading white space, and
	// hasPassedText that it may have more.
	spaceWentAhead, hasPassedText bool
	// beginning is the start of a body that may be an error, truncated to maxErrorText.
	beginning []byte
}

// bodyTailBytes is how much of a non-streaming response waits for its end. A field that shows an
// abort is shorter.
const bodyTailBytes = 64

// feedBody scans the next piece of a non-streaming response.
func (w *Scanner) feedBody(b []byte) {
	body, f := &w.body, &w.facts
	w.readJSON(b)
	if body.wantsJSON && w.walker.IsMalformed() {
		w.markDefect(NotJSON)
	}
	if body.wantsJSON && !f.hasAnswer() {
		body.beginning = append(body.beginning, b[:min(len(b), maxErrorText-len(body.beginning))]...)
	}
	if f.showsAbort && !w.WantsStatus || f.hasFailureReason { // a failure would have a status
		w.markAborted()
	}
	w.withheld += len(b)
	mayBeError := body.wantsJSON && !f.hasAnswer() && w.withheld <= maxErrorText
	if !w.suspended && !mayBeError && w.withheld > bodyTailBytes {
		w.withheld = bodyTailBytes
		body.hasPassedText = true
	}
}

// hasAnswer reports whether a body has any field that an error would lack.
func (f *facts) hasAnswer() bool {
	return f.hasResult || f.textBytes > 0 || f.isLast || f.status != NoStatus || f.counts.seen != 0
}

// lacksResult reports whether a complete body is an empty object, or a notice without any generated
// output. An object of an unknown shape passes, since its client may know it.
func (w *Scanner) lacksResult() bool {
	f := &w.facts
	if !w.hasText || w.Native || f.hasAnswer() || f.hasChoices || f.kind == messageKind || w.ResponseID != "" {
		return false
	}
	var isNotice bool
	var walker jsonwalk.Walker
	walker.Reset(noticeShape)
	walker.Feed(w.body.beginning, func(jsonwalk.Value) { isNotice = true })
	return isNotice || string(bytes.TrimSpace(w.body.beginning)) == "{}"
}

// endBody handles the end of a non-streaming response.
func (w *Scanner) endBody() {
	f := &w.facts
	w.takeCounts()
	switch {
	case w.body.wantsJSON && !w.walker.IsWhole():
		w.markDefect(NotJSON)
	case w.body.wantsJSON && (f.isError || f.hasDetail) && !f.hasAnswer():
		w.ErrorText = w.errorTextOf(w.body.beginning)
		w.Cause = causeOf(w.ErrorText)
		w.markDefect(OnlyError)
	case w.body.wantsJSON && w.lacksResult():
		w.markDefect(NoResult)
	case w.style == apierror.Anthropic && f.kind == messageKind && !f.hasStopReason,
		w.style == apierror.Responses && !w.WantsStatus && f.counts.output(-1) == 0:
		w.markAborted()
	}
	if !w.suspended {
		w.withheld = 0
	}
}

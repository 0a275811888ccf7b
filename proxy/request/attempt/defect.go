package attempt

import (
	"net/http"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
)

// Reject marks the outcome as a failure, because its response has a defect. The client must not
// have received any of that response.
func (o *Outcome) Reject(a *answer.Scanner) {
	o.Defect, o.Cause = a.Defect, a.Cause
	o.Unfit = a.Defect == answer.OtherModel || len(a.ErrorText) > 0 && dialect.SaysNoPath(http.StatusNotFound, a.ErrorText)
	if !o.Unfit && !hasKnownCause(o.Cause) {
		o.Failure = upstream.BadStatus
	}
	o.Err = DefectError(a)
}

// DefectError is the client's error for a response with a defect.
func DefectError(a *answer.Scanner) *apierror.Error {
	if blamesRequest(a.Cause) {
		return apierror.ParseEngine(http.StatusBadRequest, a.ErrorText, a.Cause)
	}
	message := "The backend sent " + a.Defect.String() + "."
	if a.Defect == answer.OnlyError {
		message += " It said: " + apierror.EngineText(a.ErrorText)
	}
	return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: message}
}

// FoundDefect is the defect of the attempt's response, even if it appeared too late for Reject.
func (o *Outcome) FoundDefect() answer.Defect {
	if o.Answer != nil {
		return o.Answer.Defect
	}
	return o.Defect
}

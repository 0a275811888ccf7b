package proxy

import (
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/relay"
)

// passAnswer hands the response back chunk by chunk, and learns from it.
func (d *pickerDoor) passAnswer(t *relay.Try) error {
	o := &t.Outcome
	if backend.IsIncompleteError(o.Response) {
		return relay.IncompleteRefusal(o.Response)
	}
	if o.Cause == backend.NoSuchRank && t.Reservation.NamedRank() { // the client is not to blame, and its next try is served
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend has lost the data-parallel rank that the gateway chose. Try again."}
	}
	a := answer.NewReader(o.Response, t.AnswerAPI(), nil)
	o.Answer = a
	t.Feedback.NoteHeaders(&a.Scanner)
	t.Call.Record.Status, d.started = o.Status(), true
	t.Call.Env.Metrics.CountFallback(t.Prompt.FallbackFor())
	t.SetAnswerHeader(o.Response.Header, a.Events)
	err := d.plane.WriteHeader(o.Status(), t.Call.Client.Header)
	if err == nil {
		err = d.passUntilOutput(t)
	}
	for err == nil && a.Err == nil && !a.Suspended() {
		err = d.passChunk(t)
	}
	rest, last := a.Take(), a.Err == io.EOF
	fault := t.FinishAnswer(err)
	if !d.foreign && !d.moved {
		d.request.past.NoteFinalRefusal(t.Result())
	}
	if t.Call.Record.Abandoned {
		return intake.ErrClientGone
	}
	if fault != nil {
		rest, last = slices.Concat(rest, a.ErrorEvent(fault, t.Call.Client.ID)), a.Events
	}
	_ = d.plane.WriteBody(rest, last) // a client that is gone loses nothing
	return nil
}

// passUntilOutput passes a stream on up to its first output, and ends it if that takes longer than
// Config.FirstOutputTimeout. The error is that of a write.
func (d *pickerDoor) passUntilOutput(t *relay.Try) (err error) {
	o := &t.Outcome
	if t.Prompt.Parsed.Background { // it goes on without its stream
		return nil
	}
	a := o.Answer
	inTime := a.LimitOpening(t.Call.Config.FirstOutputTimeout)
	for err == nil && a.Err == nil && !a.Opened() && !a.Failed && !a.Aborted {
		err = d.passChunk(t)
	}
	if !inTime() {
		a.Err = attempt.ErrNoFirstOutput
	}
	return err
}

// passChunk reads the next chunk, and hands it back unless it is the last. The error is that of a write.
func (d *pickerDoor) passChunk(t *relay.Try) (err error) {
	o := &t.Outcome
	a := o.Answer
	a.Next()
	if !t.Call.Record.HadOutput {
		t.Call.Record.FirstByte = time.Since(t.Call.Record.Began)
		t.Feedback.NoteOutput(o)
		t.ReleaseRequest()
	}
	t.Feedback.NoteChunk(&a.Scanner)
	if a.Suspended() { // what stands before an error event or an abort does not wait for the judgement
		err = d.passPiece(a.Take())
		t.Judge()
	}
	if err == nil && a.Err == nil {
		err = d.passPiece(a.Take())
	}
	return err
}

func (d *pickerDoor) passPiece(piece []byte) error {
	if len(piece) == 0 {
		return nil
	}
	return d.plane.WriteBody(piece, false)
}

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
)

// passAnswer hands the response back chunk by chunk, and learns from it.
func (d *pickerDoor) passAnswer(t *try) error {
	o := &t.outcome
	if backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	if o.Cause == backend.NoSuchRank && t.grant.namedRank() { // the client is not to blame, and its next try is served
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend has lost the data-parallel rank that the gateway chose. Try again."}
	}
	a := answer.NewReader(o.Response, t.call.client.endpoint.api().At(o.Source), nil)
	o.Answer = a
	t.feedback.noteHeaders(&a.Scanner)
	t.call.record.Status, d.started = o.Status(), true
	t.call.env.metrics.countFallback(t.prompt.fallbackFor())
	t.setAnswerHeader(o.Response.Header, a.Events)
	err := d.plane.WriteHeader(o.Status(), t.call.client.header)
	if err == nil {
		err = d.passUntilOutput(t)
	}
	for err == nil && a.Err == nil && !a.Suspended() {
		err = d.passChunk(t)
	}
	rest, last := a.Take(), a.Err == io.EOF
	fault := t.finishAnswer(err)
	if !d.foreign && !d.moved {
		d.request.past.noteFinalRefusal(t.result())
	}
	if t.call.record.Abandoned {
		return errClientGone
	}
	if fault != nil {
		rest, last = slices.Concat(rest, a.ErrorEvent(fault, t.call.client.id)), a.Events
	}
	_ = d.plane.WriteBody(rest, last) // a client that is gone loses nothing
	return nil
}

// passUntilOutput passes a stream on up to its first output, and ends it if that takes longer than
// Config.FirstOutputTimeout. The error is that of a write.
func (d *pickerDoor) passUntilOutput(t *try) (err error) {
	o := &t.outcome
	if t.prompt.parsed.Background { // it goes on without its stream
		return nil
	}
	a := o.Answer
	inTime := a.LimitOpening(t.call.cfg.FirstOutputTimeout)
	for err == nil && a.Err == nil && !a.Opened() && !a.Failed && !a.Aborted {
		err = d.passChunk(t)
	}
	if !inTime() {
		a.Err = attempt.ErrNoFirstOutput
	}
	return err
}

// passChunk reads the next chunk, and hands it back unless it is the last. The error is that of a write.
func (d *pickerDoor) passChunk(t *try) (err error) {
	o := &t.outcome
	a := o.Answer
	a.Next()
	if !t.call.record.hadOutput {
		t.call.record.FirstByte = time.Since(t.call.record.Began)
		t.feedback.noteOutput(o)
		t.releaseRequest()
	}
	if a.Suspended() { // what stands before an error event or an abort does not wait for the judgement
		err = d.passPiece(a.Take())
		t.judge()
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

package feedback

import (
	"time"

	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/tokentime"
	"kvca/router"
)

// NoteChunk counts a stream's tokens, for pacing and for its time per token.
func (f *Reporter) NoteChunk(a *answer.Scanner) {
	if !a.Events || !a.HadOutput() || f.Prompt.Request.Work == router.WorkNone {
		return
	}
	if f.tokensPerEvent == 0 {
		f.tokensPerEvent = f.service.backendStats.TokensPerEvent(f.Reservation.Ticket.Backend.ID)
	}
	tokens := a.StreamedTokens(f.tokensPerEvent) / f.choices()
	f.recordLater(f.meter.Add(tokens, time.Since(f.Call.Record.Began)))
	router.NoteTokens(f.Reservation.Ticket, tokens)
}

// correctStreamedTokens corrects NoteChunk by the recorded usage of an answer that has ended, also for its backend's next streams.
func (f *Reporter) correctStreamedTokens(a *answer.Scanner) {
	r := &f.Call.Record
	if !a.Events || r.OutputEstimated && a.StreamedText() > 0 {
		return
	}
	f.recordLater(f.meter.Correct(float64(r.OutputTokens)/f.choices(), float64(a.TokensByText())/f.choices(), time.Since(r.Began)))
	shown := (f.meter.First() + float64(r.Later.Tokens)) * f.choices()
	if perEvent, ok := a.TokensPerEvent(min(int64(shown), r.OutputTokens)); ok && !f.HasUnknownSource() {
		f.service.backendStats.AddTokensPerEvent(f.Reservation.Ticket.Backend.ID, perEvent)
	}
}

func (f *Reporter) recordLater(l tokentime.Later) {
	f.Call.Record.Later = l
	f.Call.Account.NoteLater(l)
}

// choices returns how many answers the engine writes side by side.
func (f *Reporter) choices() float64 { return float64(max(f.Prompt.Parsed.Choices, 1)) }

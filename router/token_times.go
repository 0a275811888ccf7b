package router

import (
	"time"

	"kvca/router/ticket"
)

// This file takes the times of a booked request's tokens, and tells reports what would delay them.

// NoteTokens tells that a ticket's stream has had about so many tokens in all. Call it as its events arrive. It does nothing without
// AutoMaxActive.
func NoteTokens(t *Ticket, tokens float64) { ticket.NoteTokens(t, tokens) }

// ObserveTimePerToken tells how long the tokens of a ticket's whole stream took, or 0 if the stream did not show that. Without this
// call, all tokens of Ticket.ObserveOutput count as written after Ticket.Begin, which is wrong for hidden reasoning.
func ObserveTimePerToken(t *Ticket, mean time.Duration) { ticket.ObserveTimePerToken(t, mean) }

// LoadsModel reports whether a ticket's request makes its backend load the model. It is false for an adapter, for a backend that does
// not tell what it has loaded, and for the requests that follow while the model loads.
func LoadsModel(t *Ticket) bool { return ticket.LoadsModel(t) }

// Pace is the usual time for one token of a model.
//
// See [ticket.Pace] for its fields.
type Pace = ticket.Pace

// UsualPace returns the pace that answers have shown so far of a ticket's model.
func UsualPace(t *Ticket) Pace { return ticket.UsualPace(t) }

// Backlog returns how many requests wait inside a ticket's engine, which may include its own. That is the engine's last report, or the
// requests beyond its slots when the ticket was issued, if those are more.
func Backlog(t *Ticket) int64 { return ticket.Backlog(t) }

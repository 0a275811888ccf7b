package proxy

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"kvca/proxy/internal/accounting"
	"kvca/proxy/observe"
	"kvca/router"
	"kvca/state/cbr"
)

// countAttempt counts an attempt. The first one ends the gateway's own time.
func (x *admission) countAttempt() {
	x.notePrompt()
	x.sentAt = time.Now()
	x.writingSince = x.p.readTrialLoad(x.ticket.Backend, 1)
	if x.result.Attempts++; x.result.Attempts == 1 {
		x.result.Gateway = x.sentAt.Sub(x.result.Began) - x.result.Queued
		x.p.metrics.gateway(x.sentAt.Sub(x.routing.parsedAt) - x.result.Queued)
	}
}

// notePrompt copies the prompt's hashes into the record, if observers want them.
func (x *admission) notePrompt() {
	q, e, wanted := &x.routing.request, x.client.endpoint, x.p.services.WantsPrompt
	if wanted != nil && wanted() && e.computes && e.cbr != cbr.Other {
		x.result.Prompt = &observe.Prompt{
			Chain: slices.Clone(q.Chain), BlockSize: x.routing.blockSize, Bytes: q.Bytes, Marks: slices.Clone(q.Marks),
			FollowUp: q.Phase == cbr.FollowUp, Session: q.Session,
		}
	}
}

// noteUnsentPrompt is notePrompt for a request that no backend has got. A recording counts it as demand.
func (x *admission) noteUnsentPrompt() {
	if x.result.Attempts == 0 && x.routing.request.Model != "" {
		x.notePrompt()
	}
}

// publishRecord reports the finished request to metrics, the trace, observers and the debug log.
func (x *admission) publishRecord() {
	if x.dryRun {
		return
	}
	r := x.finalRecord()
	x.p.metrics.request(r)
	x.p.accounts.Count(accounting.Request{Record: r, Charged: x.caller.charged, Computes: x.routing.request.Work != router.WorkNone})
	x.countForBackend(r)
	x.p.turns.Ended(r)
	if x.span != nil {
		x.span.End(r)
	}
	for _, o := range x.p.services.Observers {
		o.Ended(r)
	}
	log := x.p.services.Logger
	if !log.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	attrs := []slog.Attr{
		slog.String("request_id", r.ID), slog.String("endpoint", r.Endpoint), slog.String("model", r.Model),
		slog.Int("status", r.Status), slog.Duration("duration", r.Duration), slog.Duration("first_byte", r.FirstByte),
	}
	if r.Decision != nil {
		attrs = append(attrs, slog.Any("decision", r.Decision))
	}
	log.LogAttrs(context.Background(), slog.LevelDebug, "request", attrs...)
}

// finalRecord completes the record. It returns a copy, since observers may keep it.
func (x *admission) finalRecord() *observe.Record {
	r, c, parsed := x.result, &x.client, &x.routing.parsed
	r.ID, r.Method, r.Status, r.Code = c.id, c.r.Method, c.status, c.code
	r.Endpoint, r.Model, r.Duration = "other", parsed.Model, time.Since(r.Began)
	if len(x.p.services.Observers) > 0 {
		r.Client = x.cfg.clientAddress(c.r)
	}
	if c.endpoint != nil {
		r.Endpoint = c.endpoint.path
	}
	if parsed.ClientModel != parsed.Model {
		r.Alias = parsed.ClientModel
	}
	r.Tenant = x.caller.name()
	r.End = x.end.String()
	if x.span != nil {
		r.Trace = x.span.TraceID()
	}
	if x.ticket != nil {
		r.Decision = &x.ticket.Decision
	}
	return &r
}

package backend

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

// rejectedFieldTime is how long an engine does not get a field that it has rejected. An upgrade may
// add the field.
const rejectedFieldTime = time.Hour

type fieldAtPath struct{ field, path string }

// FieldSupport knows which of the fields that the gateway adds to a body, such as cache_salt, a
// strict engine rejects.
//
// A client can often choose the text of an engine's error, for example through the URL of an image.
// So a client's request never decides that a field is left out. It only leads to a test request,
// which contains nothing from any client.
type FieldSupport struct {
	sender  *sender
	engine  *reported.Latest
	timeout time.Duration // of a test request
	// rejectedAt has a time.Time for each fieldAtPath. The added fields and the endpoints bound it.
	rejectedAt sync.Map
	usage      sync.Map // a usageSupport for each of a provider's listed models
}

// Rejects reports whether the engine is known to reject a request that has a field at a path.
func (f *FieldSupport) Rejects(field, path string) bool {
	if f.engine.Get().Dialect.RejectsField(field, path) {
		return true
	}
	at, isRejected := f.rejectedAt.Load(fieldAtPath{field, path})
	return isRejected && time.Since(at.(time.Time)) < rejectedFieldTime
}

// Test asks the engine whether it rejects a field at a path, and remembers a rejection. The test
// request has no prompt, so the engine computes nothing. It waits for the health check's timeout at
// most.
func (f *FieldSupport) Test(ctx context.Context, field, path, model string) (isRejected bool) {
	if f.Rejects(field, path) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	quotedModel, _ := json.Marshal(model) // a string: can't fail
	status, text, err := f.sender.askAside(ctx, http.MethodPost, path, fmt.Appendf(nil, `{%q:"test","model":%s}`, field, quotedModel))
	if err != nil || !dialect.BlamesField(status, text, field) {
		return false
	}
	f.rejectedAt.Store(fieldAtPath{field, path}, time.Now())
	return true
}

// usageSupport says whether a provider's model accepts stream_options. An aggregator passes the
// field on to each model's own vendor, so its models differ.
type usageSupport struct {
	isTaken    bool
	rejectedAt time.Time
}

func (f *FieldSupport) usageOf(model string) usageSupport {
	found, _ := f.usage.Load(model)
	support, _ := found.(usageSupport)
	return support
}

// ReportUsageTaken records that a provider's model has served a request that asked for its stream's
// usage.
func (f *FieldSupport) ReportUsageTaken(model string) {
	if !f.TakesUsage(model) {
		f.usage.Store(model, usageSupport{isTaken: true})
	}
}

// TakesUsage reports whether ReportUsageTaken was called for the model. Until then, any 400 may be
// caused by stream_options, since not every provider names the field that it rejects.
func (f *FieldSupport) TakesUsage(model string) bool { return f.usageOf(model).isTaken }

// ReportUsageRejected records that a provider's model has served a request only without
// stream_options. It does nothing once the model has accepted the field, so that no client can
// switch off its counts.
func (f *FieldSupport) ReportUsageRejected(model string) {
	if !f.TakesUsage(model) {
		f.usage.Store(model, usageSupport{rejectedAt: time.Now()})
	}
}

func (f *FieldSupport) rejectsUsage(model string) bool {
	return time.Since(f.usageOf(model).rejectedAt) < rejectedFieldTime
}

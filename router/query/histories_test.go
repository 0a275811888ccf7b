package query

import (
	"strconv"
	"testing"
	"time"

	"kvca/router/queue/room"
)

func TestHistoriesAreBoundedAndSwept(t *testing.T) {
	var h Histories
	for i := range maxHistories + 10 {
		h.End(h.Begin(&Query{Request: Request{Tenant: strconv.Itoa(i)}, Now: 0}), room.Outcome{}, 0)
	}
	full := len(h.byKind)
	h.Begin(&Query{Request: Request{}, Now: time.Hour})
	if full != maxHistories || len(h.byKind) != 1 {
		t.Errorf("%d histories, and %d after an hour", full, len(h.byKind))
	}
}

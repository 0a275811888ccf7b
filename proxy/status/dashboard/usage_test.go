//go:build !race

package dashboard

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
)

func TestPageShowsWaitingTenantsFirstAndCollapsesTheRouter(t *testing.T) {
	longtest.SkipIfShort(t)
	const markup = `<img src=x>`
	batch := accounting.Row{Name: "batch", Requests: 20, PromptTokens: 1_200_000, CachedShare: new(.25), Running: 24, Waiting: 52, LongestWait: 130, Share: new(.75)}
	batch.TimePerToken = new(170.)
	batch.RoomShare, batch.DueShare = new(.6), new(.5)
	queue := object{"auto": true, "limited": true, "shares": []object{{"model": "m", "tenant": "batch", "slots": 30000, "held": 6000}}}
	backends := []object{{"id": "a", "url": "http://a", "owner": "gw-1", "health": "healthy", "active": 24, "kv_usage": .1, "room": object{"limit": "prefill", "full": true}}}
	usage := accounting.Overview{Tenants: []accounting.Row{batch}, Models: []accounting.Row{{Name: markup}}, Total: batch, Lacks: []string{"gw-3"}}
	usage.Users = []accounting.UserRow{{Sender: accounting.Sender{Tenant: "batch", Key: "5c1e09b7", KeyNote: markup}, Requests: 9, Refused: 7}}
	for i := range 30 {
		usage.Tenants = append(usage.Tenants, accounting.Row{Name: fmt.Sprint("team-", i)})
	}
	b := openFake(t, newFake(t, 3, 4, func(f *fakeNode) { f.extra = object{"usage": usage, "queue": queue, "backends": backends} }), desktop)
	b.await(isLive)
	for expression, want := range map[string]string{
		`document.getElementById('attention').innerText`:                                                  "Warning: 52 requests waiting, for up to 130 s: batch",
		`document.querySelector('#tenant-usage tbody tr').innerText.split(/\s+/)`:                         "batch,20,0,0,0,1.20M,25,%,–,–,170,ms,52,2.17,min,24,60,%,50,%",
		`document.querySelector('#backend-list tbody').innerText.includes('prefill (full)')`:              "true",
		`document.querySelector('#slots tbody tr').cells[5].textContent`:                                  "20 %",
		`document.querySelectorAll('#tenant-usage tbody tr').length`:                                      "10",
		`[...document.querySelector('#user-usage tbody tr').cells].slice(0, 3).map((c) => c.textContent)`: markup + " (batch),9,7",
		`document.querySelector('#model-usage tbody th').textContent`:                                     markup,
		`document.getElementById('usage-lack').textContent.includes('gw-3')`:                              "true",
		`document.querySelectorAll('#tiles .value')[3].textContent`:                                       "24",
		`document.getElementById('explain').checkVisibility()`:                                            "false",
	} {
		if got := strings.TrimRight(b.text(expression), ","); got != want {
			t.Errorf("%s is %q, want %q", expression, got, want)
		}
	}
	b.js(`document.querySelector('#tenant-usage .link').click(); document.querySelector('nav [href="#explain"]').click()`, nil)
	b.await(`document.querySelectorAll('#tenant-usage tbody tr').length === 31 && document.getElementById('explain').checkVisibility()`)
	b.expectNoBrowserErrors()
}

func TestEmbeddingsDoNotLowerTheHitRate(t *testing.T) {
	var b bucket
	b.add(&observe.Record{Status: 200, PromptTokens: 100, CachedTokens: 80})
	b.add(&observe.Record{Status: 200, PromptTokens: 5000, Uncacheable: true})
	if got := b.traffic(); got.PromptTokens != 100 || got.CachedTokens != 80 {
		t.Errorf("%d of %d tokens are cached, want 80 of 100", got.CachedTokens, got.PromptTokens)
	}
}

func TestOnlyStreamsHaveAFirstToken(t *testing.T) {
	var b bucket
	b.add(&observe.Record{Status: 200, Streamed: true, FirstByte: 100 * time.Millisecond})
	b.add(&observe.Record{Status: 200, FirstByte: 100 * time.Second})
	if p90 := *b.traffic().P90; p90 > 110 {
		t.Errorf("the p90 is %v ms, want the stream's 100", p90)
	}
}

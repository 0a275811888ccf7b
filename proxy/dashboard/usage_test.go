//go:build !race

package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
	"kvca/proxy/internal/accounting"
	"kvca/proxy/observe"
)

func TestPageLeadsWithTenantsThatWaitAndFoldsTheRouter(t *testing.T) {
	longtest.SkipIfShort(t)
	const markup = `<img src=x>`
	batch := accounting.Row{Name: "batch", Requests: 20, PromptTokens: 1_200_000, CachedShare: new(.25), Running: 24, Waiting: 52, LongestWait: 130, Share: new(.75)}
	usage := accounting.Overview{Tenants: []accounting.Row{batch}, Models: []accounting.Row{{Name: markup}}, Total: batch, Lacks: []string{"gw-3"}}
	for i := range 30 {
		usage.Tenants = append(usage.Tenants, accounting.Row{Name: fmt.Sprint("team-", i)})
	}
	b := openFake(t, newFake(t, 3, 4, func(f *fakeNode) { f.extra = object{"usage": usage} }), desk)
	b.await(isLive)
	for expression, want := range map[string]string{
		`document.getElementById('attention').innerText`:                          "Warning: 52 requests waiting, for up to 130 s: batch",
		`document.querySelector('#tenant-usage tbody tr').innerText.split(/\s+/)`: "batch,20,0,0,0,1.20M,25,%,–,–,52,2.17,min,24,75,%",
		`document.querySelectorAll('#tenant-usage tbody tr').length`:              "10",
		`document.querySelector('#models tbody th').textContent`:                  markup,
		`document.getElementById('usage-note').textContent.includes('gw-3')`:      "true",
		`document.querySelectorAll('#tiles .value')[3].textContent`:               "24",
		`document.getElementById('decisions').checkVisibility()`:                  "false",
	} {
		if got := strings.TrimRight(b.text(expression), ","); got != want {
			t.Errorf("%s is %q, want %q", expression, got, want)
		}
	}
	b.mu.Lock()
	if slices.ContainsFunc(b.urls, func(url string) bool { return strings.Contains(url, "/decisions?") }) {
		t.Error("the page asks for decisions that it does not show")
	}
	b.mu.Unlock()
	b.js(`document.querySelector('#tenant-usage button').click(); document.querySelector('nav [href="#decisions"]').click()`, nil)
	b.await(`document.querySelectorAll('#tenant-usage tbody tr').length === 31 && document.querySelector('#decision-list tbody tr')?.checkVisibility()`)
	b.clean()
}

func TestOpeningTheFoldAsksForDecisionsAtOnce(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 1, 4), desk)
	b.await(isLive)
	var asked string
	b.js(`new Promise((resolve) => {
		const fold = document.getElementById('internals'), realFetch = fetch, urls = [];
		window.fetch = (url, options) => { urls.push(url); return realFetch(url, options); };
		fold.addEventListener('toggle', () => resolve(urls.join(' ')));
		fold.open = true;
	})`, &asked)
	if !strings.Contains(asked, "/decisions?") {
		t.Errorf("the page asked for %q", asked)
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

//go:build !race

package dashboard

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// openQuick opens a fake node's page, which polls ten times a second. Scripts can use $ for
// document.querySelector.
func openQuick(t *testing.T, f *fakeNode, width int64) *tab {
	return openQuickAt(t, f, width, "")
}

// openQuickAt is openQuick for a URL with a fragment.
func openQuickAt(t *testing.T, f *fakeNode, width int64, hash string) *tab {
	longtest.SkipIfShort(t)
	b := openFake(t, f, view{width: width, height: 900, query: "?speed=10" + hash})
	b.js(`window.$ = (s) => document.querySelector(s); window.texts = (s) => [...document.querySelectorAll(s)].map((e) => e.textContent).join()`, nil)
	return b
}

func TestBackendsComeAndGoWhileARowHasTheFocus(t *testing.T) {
	f := newFake(t, 1, 4)
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.js(`$('[aria-label="Drain gpu-002"]').focus()`, nil)
	f.set(func() {
		list := f.backendList()
		list[0]["id"] = "gpu-000"
		f.extra = object{"backends": list}
	})
	b.await(`texts('#backend-list tbody th button') === 'gpu-002,gpu-003,gpu-004,gpu-000'`)
	b.expect("afterwards", map[string]string{`document.activeElement.ariaLabel`: "Drain gpu-002"})
}

func TestFiguresDisappearWithTheToken(t *testing.T) {
	b := logIn(t)
	b.js(`$('#backend-list tbody button').click()`, nil)
	b.node.set(func() { b.node.token = "rotated" })
	b.await(`!$('#login').hidden`)
	b.expect("after a rotation", map[string]string{`/All is well|gpu-001|ready/.test(document.body.innerText)`: "false", `$('#dialog').open`: "false"})
}

func TestATokenWithATypographicDashIsAWrongToken(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 4, func(f *fakeNode) { f.token = "se-cret" }), 1440)
	b.await(`!$('#login').hidden`)
	b.js(`$('#token').value = 'se–cret'; $('#login').requestSubmit()`, nil)
	b.await(`$('#login-note').textContent.includes('did not accept') && !$('#login').hidden && $('#outage').hidden`)
}

func TestDrainWithoutAResponseIsReportedAsUncertain(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 4, func(f *fakeNode) { f.losesAnswers = true }), 1440)
	b.awaitLive()
	b.js(`$('[aria-label="Drain gpu-002"]').click(); $('#dialog-body .primary').click()`, nil)
	b.await(`$('#dialog .fault').textContent.includes('may or may not have been applied') && $('[aria-label="Undrain gpu-002"]')`)
}

func TestABackendsDetailsHaveItsLastFailedRequest(t *testing.T) {
	f := newFake(t, 1, 4)
	f.set(func() {
		list := f.backendList()
		list[0]["last_failure"] = object{"time": f.clock, "cause": "status 500"}
		f.extra = object{"backends": list}
	})
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.js(`$('#backend-list tbody button').click()`, nil)
	b.await(`/Last error\s+a request failed at .*: status 500/.test($('#dialog').innerText)`)
}

func TestExactIDComesFirstAndALongResponseIsNotADelay(t *testing.T) {
	f := newFake(t, 1, 4)
	f.set(func() {
		for i := range 222 {
			r := f.request()
			r.ID = strings.TrimSuffix(fmt.Sprint("job-7", i), "0")
			r.Status, r.FirstByte, r.Duration, r.Usual.Writing = 200, 150*time.Millisecond, 20*time.Second, 20*time.Second
			r.Began = f.clock.Add(time.Duration(i) * time.Millisecond)
			f.live.Ended(r)
		}
	})
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.do(chromedp.SendKeys(chromedp.CSS("#request-search"), "job-7"))
	b.await(`$('#requests-note').textContent.includes('of 222 matches') && $('#request-list .id').textContent === 'job-7'`)
	b.expect("in the first row", map[string]string{`$('#request-list tbody tr').lastChild.textContent`: "–"})
}

func TestAnUnfinishedRequestIsFoundAndFollowed(t *testing.T) {
	f := newFake(t, 2, 4)
	report := func(members string) {
		f.peerRequests = map[string][]byte{"gw-2": []byte(`{"matched":1,"requests":[{"request_id":"ticket-1","node":"gw-2",` +
			`"time":"2030-01-01T00:00:00Z","main_delay":"held","timeline":[{"stage":"held","ms":9000}],"duration_ms":9000,` + members + `}]}`)}
	}
	f.set(func() { report(`"result":"unfinished","stage":"held"`) })
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.do(chromedp.SendKeys(chromedp.CSS("#request-search"), "ticket-1"))
	b.await(`texts('#request-list td.status') === 'held'`)
	f.set(func() { report(`"result":"answered","status":200`) })
	b.await(`texts('#request-list td.status') === '200'`)
}

func TestAPhoneShowsLoadAndLongNames(t *testing.T) {
	long := strings.Repeat("W", 120)
	f := newFake(t, 1, 4)
	f.set(func() {
		list := f.backendList()
		list[0]["id"], list[0]["models"], list[0]["health"], list[0]["last_error"] = long, []string{long}, "unhealthy", "connection refused"
		f.extra = object{"backends": list, "node": long, "cluster": long}
		r := f.request()
		r.Model, r.Decision.Backend = long, long
		f.live.Ended(r)
	})
	b := openQuick(t, f, 390)
	b.awaitLive()
	b.js(`$('#backend-list td.end button').click(); window.overflow = (s) => $(s).scrollWidth - $(s).clientWidth`, nil)
	for _, width := range []int64{390, 1440} {
		b.look(view{width: width, height: 900})
		b.await(`overflow('html') + overflow('#request-list') + overflow('#backend-list') === 0`)
		b.shot(fmt.Sprint("long-names-", width), true)
		b.expect(fmt.Sprint(width, " px"), map[string]string{
			`overflow('#dialog')`: "0", `overflow('#down .note')`: "0", `$('.top').offsetHeight < 140`: "true",
			`[...document.querySelectorAll('#backend-list .sort')].some((e) => e.textContent === 'Active' && e.checkVisibility())`: "true",
		})
	}
}

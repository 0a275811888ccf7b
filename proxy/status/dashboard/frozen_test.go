//go:build !race

package dashboard

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/accounting"
)

const missingGw2 = "Requests of gw-2 are missing (stopped, restarted or not responding)."

// setHidden simulates that the user has left the tab, or has returned to it.
func (b *tab) setHidden(hidden bool) {
	b.Helper()
	b.js(fmt.Sprintf(`Object.defineProperty(document, 'hidden', { configurable: true, get: () => %v }); document.dispatchEvent(new Event('visibilitychange'))`, hidden), nil)
}

// click uses the mouse, which leaves a focus that is not visible. A script's click leaves none.
func (b *tab) click(selector string) {
	b.Helper()
	b.do(chromedp.Click(chromedp.CSS(selector)))
}

// logIn opens the page of a node that requires a token, and enters the token.
func logIn(t *testing.T) *tab {
	b := openQuick(t, newFake(t, 1, 4, func(f *fakeNode) { f.token = "secret" }), 1440)
	b.await(`!$('#login').hidden`)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), "secret"+kb.Enter))
	b.awaitLive()
	return b
}

// setBusiest gives one backend all active requests.
func (f *fakeNode) setBusiest(id string) {
	f.set(func() {
		list := f.backendList()
		for _, b := range list {
			b["active"] = 0
			if b["id"] == id {
				b["active"] = 99
			}
		}
		f.extra = object{"backends": list}
	})
}

const firstBackend = `$('#backend-list tbody button').textContent`

func openSortedByActive(t *testing.T) *tab {
	f := newFake(t, 1, 30)
	f.setBusiest("gpu-002")
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.js(`[...document.querySelectorAll('#backend-list .sort')].find((e) => e.textContent === 'Active').click()`, nil)
	return b
}

func TestSortingGoesOnAfterADrainWithTheMouse(t *testing.T) {
	b := openSortedByActive(t)
	b.click(`[aria-label="Drain gpu-002"]`)
	b.click(`#dialog-body .primary`)
	b.await(`!$('#dialog').open`)
	b.node.setBusiest("gpu-030")
	b.await(firstBackend + ` === 'gpu-030'`)
	b.expect("afterwards", map[string]string{`/paused/.test($('#backends').innerText)`: "false"})
}

func TestPausedSortingSaysSoOnScreen(t *testing.T) {
	b := openSortedByActive(t)
	b.js(`$('#backend-list tbody button').focus(); $('#backends').scrollIntoView()`, nil)
	b.node.setBusiest("gpu-003")
	b.await(`/gpu-003[^]*\b99\b/.test($('#backend-list tbody').innerText)`)
	b.expect("with the focus in a row", map[string]string{
		firstBackend: "gpu-002",
		`/Sorting is paused/.test($('#backends').innerText)`:                      "true",
		`$('#backends .paused p')?.getBoundingClientRect().bottom <= innerHeight`: "true",
	})
	b.shot("paused-sorting", false)
	b.js(`document.activeElement.blur()`, nil)
	b.await(firstBackend + ` === 'gpu-003' && !/paused/.test($('#backends').innerText)`)
}

// setTicket makes gw-2 report the request ticket-1, with these extra fields, as the newest request.
func (f *fakeNode) setTicket(fields string) {
	f.set(func() {
		f.peerRequests = map[string][]byte{"gw-2": []byte(`{"matched":1,"requests":[{"request_id":"ticket-1","node":"gw-2",` +
			`"time":"2100-01-01T00:00:00.123456789Z","main_delay":"queue","timeline":[{"stage":"queue","ms":9000}],"duration_ms":9000,` + fields + `}]}`)}
	})
}

const (
	queuedTicket   = `"result":"unfinished","stage":"queued"`
	runningTicket  = `"result":"unfinished","stage":"running","attempts":1,"backend":"gpu-003"`
	answeredTicket = `"result":"answered","status":200,"attempts":1,"backend":"gpu-003"`
	firstRequest   = `$('#request-list tbody tr').innerText`
)

// openTicket opens the details of ticket-1 with the keyboard.
func openTicket(t *testing.T, fields string) *tab {
	f := newFake(t, 2, 4)
	f.setTicket(fields)
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.js(`$('#request-list tbody button').focus()`, nil)
	b.do(chromedp.KeyEvent(kb.Enter))
	b.await(`$('#dialog').open && $('#dialog-title').textContent === 'Request ticket-1'`)
	return b
}

func TestARequestEndsInItsRowAfterItsDetailsWereClosed(t *testing.T) {
	b := openTicket(t, queuedTicket)
	b.do(chromedp.KeyEvent(kb.Escape))
	b.await(`!$('#dialog').open`)
	b.node.setTicket(answeredTicket)
	b.await(`/gpu-003\s+200/.test(` + firstRequest + `)`)
	b.expect("afterwards", map[string]string{
		`document.activeElement === $('#request-list tbody button')`: "true",
		`/The list is paused/.test($('#requests').innerText)`:        "true",
	})
	b.shot("paused-list", false)
	b.do(chromedp.KeyEvent(kb.Enter))
	b.await(`/Status\s+200/.test($('#dialog').innerText)`)
	b.expectNoBrowserErrors()
}

func TestOpenDetailsFollowTheirRequest(t *testing.T) {
	b := openTicket(t, queuedTicket)
	b.js(`$('#dialog .raw').open = true`, nil)
	b.node.set(func() { b.node.peerRequests = map[string][]byte{"gw-2": nil} })
	b.await(`/Status\s+unknown, was queued/.test($('#dialog').innerText)`)
	b.node.setTicket(answeredTicket)
	b.await(`/Status\s+200[^]*Backend\s+gpu-003[^]*"status": 200/.test($('#dialog').innerText)`)
}

func TestTokensOfARunningRequestAreNotKnownYet(t *testing.T) {
	b := openTicket(t, runningTicket)
	b.expect("while it runs", map[string]string{`$('#dialog').innerText.match(/Output tokens\s+(.*)/)[1]`: "not known yet"})
}

func TestAnOutageStaysMarkedAfterAReturnToTheTab(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 4), 1440)
	b.awaitLive()
	b.node.set(func() { b.node.down = true })
	b.await(`!$('#outage').hidden`)
	b.node.set(func() { b.node.frozen = true })
	b.setHidden(true)
	b.setHidden(false)
	b.expect("after the return", map[string]string{
		`$('#outage').hidden`: "false", `'stale' in document.body.dataset`: "true", `/All is well/.test(document.body.innerText)`: "false",
	})
}

func TestStudyFiguresHaveTheirTimeWhileTheNodeIsSlow(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const isDated = `/^As of \d\d:\d\d:\d\d$/.test($('#connection').textContent) && 'stale' in document.body.dataset`
	t.Run("after a return to the tab", func(t *testing.T) {
		b := openQuick(t, newFake(t, 1, 4), 390)
		b.awaitLive()
		b.setHidden(true)
		b.node.set(func() { b.node.frozen = true })
		b.js(`Object.defineProperty(document, 'hidden', { get: () => false }); document.dispatchEvent(new Event('visibilitychange'));
			window.wasDated = `+isDated, nil)
		b.expect("at once", map[string]string{`wasDated`: "true"})
		b.shot("waiting", false)
	})
	t.Run("before the request's deadline", func(t *testing.T) {
		b := openQuick(t, newFake(t, 1, 4), 1440)
		b.awaitLive()
		b.js(`window.wasDated = false; new MutationObserver(() => { wasDated ||= `+isDated+`; }).observe($('#connection'), { childList: true })`, nil)
		b.node.set(func() { b.node.frozen = true })
		b.await(`wasDated || !$('#outage').hidden`)
		b.expect("before the outage", map[string]string{`wasDated`: "true"})
	})
}

func TestForgettingTheTokenClearsTheScreenWithoutTheNode(t *testing.T) {
	b := logIn(t)
	b.node.set(func() { b.node.down = true })
	b.await(`!$('#outage').hidden`)
	b.js(`$('#forget').click()`, nil)
	const shown = `(document.title + document.body.innerText).match(/research|gpu-001|gw-1|What you see/)`
	b.expect("at once", map[string]string{shown: "null"})
	b.await(`!$('#outage').hidden`)
	b.expect("after the next attempt", map[string]string{shown: "null"})
}

func TestEachTotalMentionsAMissingNode(t *testing.T) {
	f := newFake(t, 2, 4)
	f.set(func() {
		usage := f.usage()
		usage.Lacks = []string{"gw-2"}
		groups := []object{{"model": "m", "group": "canary", "share_percent": 5, "trial": object{}}}
		f.extra = object{"usage": usage, "last_minute_lacks": usage.Lacks, "groups": groups}
		f.peerRequests = map[string][]byte{"gw-2": nil}
	})
	b := openQuick(t, f, 1440)
	b.awaitLive()
	for _, section := range []string{"traffic", "caches", "usage", "groups", "backends", "requests", "by-model", "limits"} {
		b.expect(section, map[string]string{fmt.Sprintf(`$('#%s').innerText.includes(%q)`, section, missingGw2): "true"})
	}
	b.shot("missing-node", true)
	b.look(view{width: 390, height: 900})
	b.shot("missing-node-390", true)
}

func TestChartsMentionANodeAsLongAsTheyShowItsGap(t *testing.T) {
	f := newFake(t, 2, 4, func(f *fakeNode) {
		f.stepped = true
		f.peerSeconds = map[string][]byte{"gw-2": nil}
	})
	b := openQuick(t, f, 1440)
	b.awaitLive()
	f.set(func() {
		f.peerSeconds = nil
		f.extra = object{"usage": accounting.Overview{Tenants: []accounting.Row{}, Models: []accounting.Row{{Name: "later"}}}}
	})
	b.await(`$('#usage').innerText.includes('later')`)
	// The refresh that shows this change has requested /live after gw-2 was back.
	f.set(func() { f.extra = nil })
	b.await(`!$('#usage').innerText.includes('later')`)
	b.expect("after its return", map[string]string{`$('#traffic').innerText.includes('gw-2')`: "true"})
	f.set(func() { f.clock = f.clock.Add(keptSeconds * time.Second) })
	b.await(`$('#coverage').hidden`)
}

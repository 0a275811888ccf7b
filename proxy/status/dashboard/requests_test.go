//go:build !race

package dashboard

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
	"kvca/router/ticket"
)

const clientMarkup = `<img src=x onerror="alert(1)">`

// withSlowRequest adds a model whose engines load it on demand and report no cached tokens. Its one
// request, ticket-4711, has waited for the load, and has long client-supplied names with HTML
// markup. The node gw-2 does not respond.
func withSlowRequest(f *fakeNode) {
	f.accounts = []object{f.account("qwen", nil)}
	f.peerRequests = map[string][]byte{"gw-2": nil}
	backends := f.backendList()
	for i, loaded := range [][]string{{"qwen"}, nil} {
		backends[i]["models"] = []string{"qwen", "phi"}
		backends[i]["capacity"] = object{"loaded_models": object{"value": loaded, "from": "engine"}}
	}
	f.extra = object{"backends": backends}
	f.live.KeepUsers(true)
	wide := f.request() // the phone's list must fit a long status too
	wide.Began, wide.Status, wide.Code = f.clock.Add(time.Hour), 503, "no_backend_available"
	f.live.Ended(wide)
	f.live.Ended(&observe.Record{
		ID: "ticket-4711", Endpoint: "/v1/chat/completions", Model: "qwen", Tenant: strings.Repeat("W", 300), User: clientMarkup, Alias: clientMarkup,
		Began: f.clock.Add(-time.Minute), Status: 200, Streamed: true, Attempts: 2, LoadsModel: true,
		Retried: &observe.FailedAttempt{Backend: "gpu-002", Status: 503, Took: 100 * time.Millisecond},
		Queued:  500 * time.Millisecond, Sent: 600 * time.Millisecond, FirstByte: 8 * time.Second, Duration: 10 * time.Second,
		PromptTokens: 900, OutputTokens: 80, Account: ticket.Account{Counted: true, Evicted: 800, New: 100},
		Decision: &plan.Decision{Backend: "gpu-001", Reason: plan.ReasonHit},
	})
}

// expect fails for each expression whose text is not the wanted one. It joins the lines of a text
// by " | ".
func (b *tab) expect(when string, wanted map[string]string) {
	b.Helper()
	for expression, want := range wanted {
		if got := b.text(`String(` + expression + `).trim().replace(/\s*[\n\t]\s*/g, ' | ')`); got != want {
			b.Errorf("%s: %s is %q, want %q", when, expression, got, want)
		}
	}
}

func TestChartSearchAndDetailsOnADesktopAndAPhone(t *testing.T) {
	longtest.SkipIfShort(t)
	f := newFake(t, 3, 4)
	f.set(func() { withSlowRequest(f) })
	b := openFake(t, f, view{width: 1300, height: 900})
	b.await(isLive)
	b.js(`window.$ = (s) => document.querySelector(s); window.rows = () => document.querySelectorAll('#request-list tbody tr').length`, nil)
	b.expect("at first", map[string]string{
		`$('.model .figure').innerText + '\n' + $('.model .figure + .note').innerText`: "70 % | of prompt tokens cached | The traffic allows 87 %.",
		`[...$('.picture .parts').children].map((e) => e.children[1].innerText + ' ' + e.lastChild.innerText)`: "New 10 %,Changed prompt 3.0 %," +
			"Lost by an engine 2.0 %,On another engine 4.0 %,Evicted 11 %,Cached 70 %",
		`$('.remedies').innerText`:                         "Evicted: 11 % of tokens. The caches are too small. Show the requests",
		`$('.model + .model > div').innerText`:             "qwen | Loaded on gpu-001 | 90 % | of follow-ups kept | on their engine, which reports no cached tokens.",
		`$('.model + .model .remedies strong').innerText`:  "Model load: 74 % of the time.",
		`$('#backend-list tbody tr').cells[12].innerText`:  "qwen loaded | phi not loaded",
		`$('#requests-lack').innerText`:                    missingGw2,
		`$('.model').getBoundingClientRect().bottom < 900`: "true",
	})
	for _, v := range []view{{width: 1300, height: 900}, {width: 390, height: 800, dark: true}} {
		b.look(v)
		when := fmt.Sprint(v.width, " px")
		b.checkPicture(when)
		b.checkSearch(when)
		b.checkDetails(when)
	}
	b.expectNoBrowserErrors()
}

// checkPicture measures the chart's layer of evicted tokens, which are 22 % of the later half, and
// hovers over that half.
func (b *tab) checkPicture(when string) {
	b.Helper()
	b.js(`$('#caches').scrollIntoView(); window.plot = $('.history svg').getBoundingClientRect(); window.layer = $('.history [data-shade=evicted]').getBoundingClientRect()`, nil)
	b.shot("caches-"+when, false)
	b.js(`$('.history svg').dispatchEvent(new PointerEvent('pointermove', { clientX: plot.right - 20 }))`, nil)
	b.expect(when, map[string]string{
		`plot.width > 280 && plot.right < innerWidth && plot.bottom < innerHeight`:                                                                 "true",
		`[(layer.left - plot.left) / plot.width, (plot.bottom - layer.bottom) / plot.height, layer.height / plot.height].map((n) => n.toFixed(2))`: "0.50,0.50,0.22",
		`$('.picture .parts [data-shade=evicted]').parentNode.innerText`:                                                                           "Evicted | 220 | 22 %",
	})
	b.js(`$('.history svg').dispatchEvent(new PointerEvent('pointerleave'))`, nil)
}

// checkSearch follows a remedy's link, and then types an ID. It leaves that request in the list.
func (b *tab) checkSearch(when string) {
	b.Helper()
	b.js(`$('.remedies a').click()`, nil)
	b.await(`rows() === 0 && $('#request-list').innerText.includes('No recent request matches.')`)
	b.js(`$('#request-search').value = ''; $('#request-filter').value = ''; $('#request-filter').dispatchEvent(new Event('change'))`, nil)
	b.await(`rows() === 12`)
	b.do(chromedp.SendKeys(chromedp.CSS("#request-search"), "-47"))
	b.await(`rows() === 1`)
	b.expect(when, map[string]string{
		`$('#request-list tbody tr').innerText.split(/[\n\t]+/).filter(Boolean).slice(-2)`: "10 s,Model load",
		`$('#request-list').scrollWidth - $('#request-list').clientWidth`:                  "0",
		`'stackedAt' in $('#request-list').dataset`:                                        "false",
		`document.scrollingElement.scrollWidth + ' px'`:                                    when,
	})
	b.shot("search-"+when, false)
}

func (b *tab) checkDetails(when string) {
	b.Helper()
	b.js(`$('#request-list tbody button').click(); window.fact = (name) => [...$('#dialog dl').children].find((e) => e.firstChild.textContent === name).lastChild.textContent`, nil)
	b.expect(when, map[string]string{
		`document.activeElement.textContent`: "Request ticket-4711",
		`$('#dialog .sentence').innerText`: "It took 10 s, and spent 7.40 s until the first output of an engine that had to load the model. " +
			"800 tokens were recomputed: most had left the cache.",
		`$('.timeline').innerText`:                                 "Queue | 500 ms | Retry | 100 ms | Model load | 7.40 s | Decode | 2 s",
		`fact('Failed attempt 1')`:                                 "gpu-002 after 100 ms: status 503",
		`[fact('User'), fact('Tenant').length]`:                    clientMarkup + ",64",
		`/Longest prefix/.test(document.body.innerText)`:           "false",
		`document.querySelectorAll('main img, dialog img').length`: "0",
		`$('#dialog').scrollWidth - $('#dialog').clientWidth`:      "0",
	})
	b.shot("request-"+when, false)
	b.do(chromedp.KeyEvent(kb.Escape))
	b.await(`!$('#dialog').open && $('#dialog-body').children.length === 0`)
}

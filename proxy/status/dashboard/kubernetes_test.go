//go:build !race

package dashboard

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
)

// These names have the form that Kubernetes and Hugging Face use.
const (
	podNode    = "kvca-7d9f8b6c5-x2x4q"
	podModel   = "meta-llama/Llama-3.3-70B-Instruct"
	podTenant  = "customer-support"
	firstPod   = "vllm-llama-70b-6d4cf56db6-8x2kq.models:8000"
	secondPod  = "vllm-llama-70b-6d4cf56db6-p9wzt.models:8000"
	pageWidth  = `document.scrollingElement.scrollWidth`
	backendRow = `$('#backend-list tbody tr')`
)

// onPhoneAndLaptop runs a test at 390 and at 1,280 px, on a node with two pods as its backends.
func onPhoneAndLaptop(t *testing.T, test func(b *tab, width int64)) {
	for _, width := range []int64{390, 1280} {
		t.Run(fmt.Sprint(width), func(t *testing.T) {
			f := newFake(t, 1, 2)
			f.extra = object{}
			f.changePods(func(_, _ object) {})
			b := openQuick(t, f, width)
			b.awaitLive()
			test(b, width)
			b.expect("in the end", map[string]string{pageWidth: fmt.Sprint(width)})
			b.shot(strings.ReplaceAll(t.Name(), "/", "-"), false)
			b.expectNoBrowserErrors()
		})
	}
}

func (f *fakeNode) changePods(change func(first, second object)) {
	f.set(func() {
		pods := f.backendList()
		for i, id := range []string{firstPod, secondPod} {
			pods[i]["id"] = id
			pods[i]["models"] = []string{podModel}
		}
		change(pods[0], pods[1])
		f.extra["backends"] = pods
	})
}

// linesOf counts the lines over which the first occurrence of a text is spread in an element. It is
// 0 if a part of the text is hidden or cut off.
func linesOf(selector, text string) string {
	return fmt.Sprintf(`(() => {
		const walker = document.createTreeWalker($(%q), NodeFilter.SHOW_TEXT);
		while (walker.nextNode() && !walker.currentNode.data.includes(%[2]q));
		const node = walker.currentNode, range = new Range(), at = node.data.indexOf(%[2]q);
		range.setStart(node, at);
		range.setEnd(node, at + %[2]q.length);
		const lines = [...range.getClientRects()], box = node.parentElement.getBoundingClientRect();
		return lines.every((l) => l.right <= box.right + 1 && l.bottom <= box.bottom + 1) ? lines.length : 0;
	})()`, selector, text)
}

func TestStudyRequestsShowWhichPodServedThem(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		f := b.node
		f.set(func() {
			f.live.cfg.Node = podNode
			for i := range 12 {
				r := f.request()
				r.Began = f.clock.Add(time.Hour + time.Duration(i)*time.Second)
				r.Model, r.Tenant, r.Decision.Backend = podModel, podTenant, []string{firstPod, secondPod}[i%2]
				r.Account.Elsewhere = 500
				if i == 11 {
					r = &observe.Record{ID: r.ID, Began: r.Began, Model: podModel, Tenant: podTenant, Status: 404, Code: "model_not_found", Duration: 31 * time.Millisecond}
				}
				f.live.Ended(r)
			}
		})
		b.await(`$('#request-list').textContent.includes('model_not_found')`)
		b.js(`$('#requests').scrollIntoView()`, nil)
		b.expect("with long names", map[string]string{
			`'stackedAt' in $('#request-list').dataset`:             "false",
			`$('#request-list tbody').offsetHeight / 12 < 90`:       "true",
			linesOf("#request-list", "8x2kq") + ` > 0`:              "true",
			linesOf("#request-list", "p9wzt") + ` > 0`:              "true",
			linesOf("#request-list", "70B") + ` > 0`:                "true",
			linesOf("#request-list", "31 ms"):                       "1",
			linesOf("#request-list .status:not(th) span", "model_"): "1",
			linesOf("#request-list .status:not(th) span", "found"):  "1",
		})
	})
}

func TestNameWithTwoDashesIsNotShownAsAFlag(t *testing.T) {
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		b.node.changePods(func(first, _ object) {
			first["id"] = "prod--inference-europe-west-llama-primary-pool"
			first["health"] = "unhealthy"
		})
		b.await(`$('#attention').textContent.includes('primary-pool')`)
		b.expect("while it is down", map[string]string{`texts('#attention .flag')`: ""})
	})
}

func TestStudyFailingPodStandsOut(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		b.node.changePods(func(_, second object) {
			second["last_minute"] = object{"answers": 0, "errors": 8}
			used := accounting.Row{Name: podTenant, Requests: 1208, Failed: 8}
			b.node.extra["usage"] = accounting.Overview{Tenants: []accounting.Row{used}, Models: []accounting.Row{used}, Total: used}
		})
		b.await(`$('#attention').textContent.includes('failed')`)
		b.js(`$('#usage').scrollIntoView()`, nil)
		b.expect("with failures", map[string]string{
			`$('#attention').innerText.includes('` + secondPod + `')`:     "true",
			`/p9wzt[^]*8 of 8 failed/.test(` + backendRow + `.innerText)`: "true",
			`$('#backend-list thead').innerText.includes('Errors')`:       "true",
			`$('#tenant-usage .bad').checkVisibility()`:                   "true",
		})
	})
}

func TestStudyHeaviestTenantComesFirstAndTenantsSort(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		heavy := accounting.Row{Name: podTenant, Requests: 40, PromptTokens: 980_000, Share: new(0.)}
		light := accounting.Row{Name: "batch-summaries", Requests: 90, OutputTokens: 19_600, Running: 2, Share: new(1.)}
		b.node.set(func() {
			b.node.extra["usage"] = accounting.Overview{Tenants: []accounting.Row{heavy, light}, Models: []accounting.Row{{Name: podModel}}}
		})
		const names = `texts('#tenant-usage tbody th')`
		b.await(names + `.includes('batch')`)
		b.expect("at first", map[string]string{
			names: podTenant + ",batch-summaries",
			`[...document.querySelectorAll('#tenant-usage .bar-fill')].map((e) => e.checkVisibility() && e.getAttribute('width'))`: "100,2",
		})
		b.js(`[...document.querySelectorAll('#tenant-usage .sort')].find((e) => e.textContent === 'Requests')?.click(); $('#usage').scrollIntoView()`, nil)
		b.expect("by requests", map[string]string{names: "batch-summaries," + podTenant})
	})
}

func TestStudyExplainAsksForATenant(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		b.node.set(func() { b.node.cachingTenant = "r&d team" })
		b.js(`$('#example').click(); $('#explain-go').click()`, nil)
		b.await(`$('#explanation .sentence')`)
		b.expect("without a tenant", map[string]string{
			`$('#explanation .sentence').textContent`: "Each tenant has its own cache.",
			`$('#tenant-names option')?.value`:        "research",
		})
		b.js(`$('#explain-tenant').value = 'r&d team'; $('#explain-go').click(); $('#explain').scrollIntoView()`, nil)
		b.await(`/12 of (its )?14/.test($('#explanation').textContent) && !$('#explanation .warn')`)
	})
}

func TestStudyUndrainOfAStoppedPodWarnsAndKeepsTheFocus(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		b.node.changePods(func(first, _ object) {
			first["health"], first["reason"], first["last_error"] = "draining", "unreachable", "connection refused"
		})
		b.js(`$('#health-filter').value = 'draining'`, nil)
		b.await(`texts('#backend-list .state') === 'draining'`)
		b.js(`$('#backend-list .end button').focus()`, nil)
		b.do(chromedp.KeyEvent(kb.Enter))
		b.await(`$('#dialog').open`)
		b.expect("before the undrain", map[string]string{
			backendRow + `.innerText.includes('unreachable')`:                   "true",
			`/out of service: connection refused/.test($('#dialog').innerText)`: "true",
		})
		b.do(chromedp.KeyEvent(kb.Escape))
		b.await(`document.activeElement.textContent === 'Undrain'`)
		b.node.changePods(func(_, second object) { second["health"] = "draining" })
		b.await(backendRow + `.innerText.includes('p9wzt')`)
		b.expect("after its row has gone", map[string]string{`document.activeElement.id`: "backends"})
		b.js(`$('#backend-list .end button').focus()`, nil)
		b.do(chromedp.KeyEvent(kb.Enter))
		b.node.changePods(func(_, _ object) {})
		b.await(`$('#dialog').open && !` + backendRow)
		b.do(chromedp.KeyEvent(kb.Escape))
		b.await(`document.activeElement.id === 'backends'`)
	})
}

func TestStudyNamesOfOwnersAndPodsStayInTheirBoxes(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onPhoneAndLaptop(t, func(b *tab, _ int64) {
		wide := strings.Repeat("W", 120)
		b.node.changePods(func(first, second object) {
			first["id"], first["health"] = wide, "unhealthy"
			first["owner"], second["owner"] = wide, podNode
		})
		b.await(`texts('#map .chip-count').includes('down')`)
		b.js(`$('#owners').scrollIntoView(); window.edge = (e, side) => e.getBoundingClientRect()[side]`, nil)
		b.expect("with wide letters", map[string]string{
			`[...document.querySelectorAll('#map .chip-name')].every((e) => edge(e, 'right') <= edge(e.nextSibling, 'left'))`:       "true",
			`[...document.querySelectorAll('#map .name')].every((e) => edge(e, 'right') <= edge(e.parentNode.firstChild, 'right'))`: "true",
			`texts('#map .chip-name').includes('p9wzt')`: "true",
		})
	})
}

func TestNextPageBeginsOnScreen(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 200), 390)
	b.awaitLive()
	b.js(`$('#pager').scrollIntoView(); $('#pager button:last-child').click()`, nil)
	b.expect("on the next page", map[string]string{
		firstBackend: "gpu-026",
		`(({ top }) => top >= $('.top').offsetHeight && top < innerHeight)(` + backendRow + `.getBoundingClientRect())`: "true",
	})
}

func TestStudyWarningsOfAMissingNodeFollowTheNode(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	var isLost atomic.Bool
	isLost.Store(true)
	f := newFake(t, 2, 2)
	f.set(func() {
		// The node has restarted eight minutes ago.
		f.live.cfg.LostNodes = func(period time.Duration) []string {
			if isLost.Load() && period > 8*time.Minute {
				return []string{"gw-2"}
			}
			return nil
		}
	})
	b := openQuick(t, f, 1280)
	b.awaitLive()
	b.js(`$('#hold').click()`, nil)
	b.expect("at first", map[string]string{`$('#coverage').innerText`: missingGw2, `$('#requests-lack').innerText`: missingGw2})
	isLost.Store(false)
	b.await(`$('#requests-lack').hidden`)
	b.await(`$('#coverage').hidden`)
}

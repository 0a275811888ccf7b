//go:build !race

// These tests run the page's JavaScript against a fake node, so the race detector has nothing to
// check.

package dashboard

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/heapprofiler"
	"github.com/chromedp/cdproto/memory"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func ill(f *fakeNode) { f.ill = true }

func (f *fakeNode) requests() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asked
}

func TestALargeClusterIsShown(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 8, 240, ill), desktop)
	b.awaitLive()
	for expression, want := range map[string]string{
		`document.title`: "gw-1 · KVCA",
		`document.querySelectorAll('#map a.node').length`:                                "8",
		`document.querySelectorAll('#map .square').length`:                               "240",
		`document.querySelectorAll('#backend-list tbody tr').length`:                     "25",
		`document.querySelectorAll('#tiles canvas').length`:                              "6",
		`document.querySelectorAll('#request-list tbody tr').length`:                     "12",
		`document.querySelectorAll('#sources tbody tr').length`:                          "12",
		`document.querySelector('#attention .bad').textContent`:                          "Fault: gw-3 is suspect (1 of 4 problems)",
		`[...document.querySelector('#slots tbody tr').cells].map((c) => c.textContent)`: "research,llama,5,1,0 of 32,23 of 32,2",
		`document.querySelector('#pager span').textContent`:                              "1 to 25 of 240",
		`document.querySelector('#tenants tbody tr').cells[3].textContent`:               "156k of 200k",
		`document.querySelectorAll('#tenants tbody tr').length`:                          "2",
		`document.querySelector('#tiles .value').textContent !== '–'`:                    "true",
		`document.querySelectorAll('#map path.link.down').length`:                        "1",
		`document.querySelectorAll('#map .square.unhealthy').length > 0`:                 "true",
	} {
		if got := b.text(expression); got != want {
			t.Errorf("%s is %s, want %s", expression, got, want)
		}
	}
	b.shot("8-nodes-240-backends", false)
	b.shot("8-nodes-240-backends-whole", true)
	b.expectNoBrowserErrors()
}

// withTwoDown gives a fake 20 models with advice and six findings, and takes down two backends
// beyond the table's first page.
func withTwoDown(f *fakeNode) {
	backends, findings := f.backendList(), []object{}
	for i, b := range backends {
		b["models"] = []string{fmt.Sprint("model-", i%20)}
	}
	for _, b := range []object{backends[76], backends[212]} {
		b["health"], b["last_error"] = "unhealthy", "dial tcp 10.1.0.77:8000: connect: connection refused"
	}
	for i := range 20 {
		f.accounts = append(f.accounts, f.account(fmt.Sprint("model-", i), []int{110, 40, 20, 30}, object{"cause": "evicted", "text": "Raise --ttl, or set --session-wait."}))
	}
	for i := range 6 {
		findings = append(findings, object{"kind": "slow_engine", "backend": backendName(100 + i), "problem": "It is slow.", "cost": "That costs.", "advice": "Drain it."})
	}
	f.extra = object{"backends": backends, "findings": findings}
}

func TestFirstScreenOf300BackendsHasTheDeadOnesAndTheTiles(t *testing.T) {
	longtest.SkipIfShort(t)
	f := newFake(t, 3, 300)
	f.set(func() { withTwoDown(f) })
	b := openFake(t, f, view{width: 1300, height: 700})
	b.await(isLive + ` && document.querySelectorAll('#tiles canvas').length === 6`)
	b.js(`window.all = (s) => [...document.querySelectorAll(s)];
		window.onScreen = (s) => all(s).filter((e) => { const r = e.getBoundingClientRect(); return r.height && r.bottom <= innerHeight && r.right <= innerWidth; })`, nil)
	b.expect("1300 px", map[string]string{
		`onScreen('#down a').map((e) => e.innerText)`:                              "gpu-077,gpu-213",
		`onScreen('.tile').length`:                                                 "6",
		`all('#backend-list tbody th button').slice(0, 3).map((e) => e.innerText)`: "gpu-077,gpu-213,gpu-101",
		`all('.remedies .flag').slice(0, 2).map((e) => e.innerText)`:               "--ttl,--session-wait",
	})
	b.shot("300-backends-1300-px", false)
	b.shot("300-backends-1300-px-whole", true)
	b.look(view{width: 390, height: 800})
	b.await(`all('.uplot').every((e) => e.getBoundingClientRect().right < 390)`)
	b.expect("390 px", map[string]string{
		`onScreen('#down a').length`:            "2",
		`onScreen('.tile').length >= 2`:         "true",
		`document.scrollingElement.scrollWidth`: "390",
	})
	b.shot("300-backends-390-px", false)
	b.js(`all('#down a')[1].click()`, nil)
	b.await(`String(all('#backend-list tbody th button').map((e) => e.innerText)) === 'gpu-213'`)
	b.expectNoBrowserErrors()
}

func TestStudyOneNodeAndManyNodesFitTheMap(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, c := range []struct{ nodes, backends int }{{1, 4}, {1, 1000}, {3, 8}, {64, 1000}} {
		t.Run(fmt.Sprintf("nodes=%d,backends=%d", c.nodes, c.backends), func(t *testing.T) {
			b := openFake(t, newFake(t, c.nodes, c.backends), desktop)
			b.awaitLive()
			b.await(fmt.Sprintf(`document.querySelectorAll('#map a.node').length === %d`, c.nodes))
			if got := b.text(`[...document.querySelectorAll('#map .square')].length <= 704`); got != "true" {
				t.Error("more squares than the map is meant to have")
			}
			outside := `(() => { const map = document.getElementById('map').getBoundingClientRect();
				return [...document.querySelectorAll('#map .box')].filter((e) => { const r = e.getBoundingClientRect();
					return r.left < map.left - 1 || r.right > map.right + 1 || r.bottom > map.bottom + 1; }).length; })()`
			if got := b.text(outside); got != "0" {
				t.Errorf("%s boxes are outside the map", got)
			}
			b.shot(fmt.Sprintf("%d-nodes-%d-backends", c.nodes, c.backends), false)
			b.expectNoBrowserErrors()
		})
	}
}

func TestTheTableIsSortedFilteredAndPaged(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 1000, ill), desktop)
	b.awaitLive()
	rows := `[...document.querySelectorAll('#backend-list tbody tr')]`
	first := rows + `[0].querySelector('button').textContent`
	if got := b.text(rows + `[0].querySelector('.state').textContent`); got != "unhealthy" {
		t.Errorf("at first, the first is %s", got)
	}
	b.js(`document.querySelector('#backend-list .sort').click(); document.querySelector('#pager button:last-child').click()`, nil)
	if got := b.text(first); got != "gpu-026" {
		t.Errorf("the second page begins with %s", got)
	}
	b.js(`document.querySelectorAll('#backend-list .sort')[1].click()`, nil)
	if got := b.text(rows + `[0].querySelector('.state').textContent`); got != "unhealthy" {
		t.Errorf("sorted by health, the first is %s", got)
	}
	if got := b.text(`document.querySelectorAll('#backend-list th')[1].getAttribute('aria-sort')`); got != "ascending" {
		t.Errorf("aria-sort is %s", got)
	}
	b.js(`document.querySelector('#backend-list .num .sort').click()`, nil)
	if got := b.text(`document.querySelector('#backend-list .num').getAttribute('aria-sort')`); got != "descending" {
		t.Errorf("with the most answers first, aria-sort is %s", got)
	}
	b.do(chromedp.SendKeys(chromedp.CSS("#find"), "gpu-77 owner:gw-2"))
	b.await(rows + `.length === 3 || ` + rows + `.length === 4`)
	b.do(chromedp.SendKeys(chromedp.CSS("#find"), " nothing-like-it"))
	b.await(`document.querySelector('#backend-list .empty').textContent === 'No backend matches.'`)
	b.expectNoBrowserErrors()
}

// lines is a JavaScript function that returns the most lines of text in any matching element.
const lines = `((select) => Math.max(...[...document.querySelectorAll(select)].map((e) => { const r = document.createRange(); r.selectNodeContents(e);
	return new Set([...r.getClientRects()].map((c) => Math.round(c.top))).size; })))`

func TestNamesAndTimesFitOnOneLine(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 8, ill), view{width: 1400, height: 900})
	b.awaitLive()
	b.await(`document.querySelectorAll('#request-list tbody tr').length > 0`)
	for _, part := range []string{"#request-list td:first-child button", "#request-list td:nth-child(7)", "#members th[scope=row]", "#backend-list th button", "#backend-list td:nth-child(7)"} {
		if got := b.text(lines + fmt.Sprintf("(%q)", part)); got != "1" {
			t.Errorf("%s takes %s lines", part, got)
		}
	}
	for _, part := range []string{"tenant-usage", "members", "links", "request-list", "backend-list"} {
		if got := b.text(fmt.Sprintf(`(({scrollWidth, clientWidth}) => scrollWidth - clientWidth)(document.getElementById(%q))`, part)); got != "0" {
			t.Errorf("%s is %s px wider than its place", part, got)
		}
	}
	b.shot("1400-px", true)
	b.expectNoBrowserErrors()
}

func TestNothingIsCutOffAtCommonWidths(t *testing.T) {
	longtest.SkipIfShort(t)
	f := newFake(t, 3, 8, ill)
	f.set(func() {
		backends := f.backendList()
		for _, b := range backends {
			b["url"] = "http://127.0.0.1:45678"
			b["room"] = object{"limit": "time_per_token", "full": true}
		}
		backends[1]["health"] = "draining"
		queue := f.status()["queue"].(object)
		queue["auto"] = true
		f.extra = object{"backends": backends, "queue": queue}
	})
	b := openFake(t, f, desktop)
	b.awaitLive()
	b.js(`document.querySelectorAll('details').forEach((d) => { d.open = true; })`, nil)
	const cutOff = `[...document.querySelectorAll('html, nav, .scroll, .panel, .map')].filter((e) => e.scrollWidth > e.clientWidth)
		.map((e) => (e.id || e.closest('[id]')?.id || e.tagName) + ' by ' + (e.scrollWidth - e.clientWidth)).join(', ')`
	for _, width := range []int64{1920, 1300, 390} {
		b.look(view{width: width, height: 900})
		b.await(fmt.Sprintf(`[...document.querySelectorAll('#map svg, .uplot')].every((e) => e.getBoundingClientRect().right < %d)`, width))
		if got := b.text(cutOff); got != "" {
			t.Errorf("at %d px these are cut off: %s", width, got)
		}
		if got := b.text(`document.querySelectorAll('[data-stacked-at]').length`); got != "0" && width > 390 {
			t.Errorf("at %d px %s tables are stacked", width, got)
		}
		if got := b.text(lines + `("#backend-list th .address")`); got != "1" {
			t.Errorf("at %d px an address takes %s lines", width, got)
		}
		b.shot(fmt.Sprintf("%d-px-whole", width), true)
	}
	b.expectNoBrowserErrors()
}

func TestAPageThatDoesNotStartSaysSo(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 1, 4, func(f *fakeNode) { f.missing = "/page/series.js" }), view{width: 1440, height: 900, query: "?speed=50"})
	b.await(`!document.getElementById('late').hidden && document.getElementById('loading').hidden`)
	b.await(`document.getElementById('loading').textContent.startsWith('Still waiting')`)
	b.shot("late", false)
	b.node.set(func() { b.node.missing = "" })
	// Navigate waits for the new page. After a click, the next script could hit the old one.
	b.do(chromedp.Navigate(b.text(`document.querySelector('#late a').href`) + "?speed=50"))
	b.awaitLive()
	b.js(`new Promise((done) => setTimeout(done, 400))`, nil) // twice the page's startup timeout
	if got := b.text(`document.getElementById('late').hidden`); got != "true" {
		t.Error("a page that runs says that it does not")
	}
}

// checkExamples fails unless the example of each endpoint has blocks.
func (b *tab) checkExamples() {
	b.Helper()
	for _, path := range []string{"/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"} {
		b.js(fmt.Sprintf(`document.getElementById('endpoint').value = %q; document.getElementById('example').click()`, path), nil)
		var size int
		if b.js(`document.getElementById('request').value.length`, &size); size < 1200 {
			b.Errorf("%s: the example has %d characters, want more than two blocks", path, size)
		}
	}
}

func TestFindingsAreShownAndLeadToTheirBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	var findings []object
	for i := range 8 {
		findings = append(findings, object{"kind": "slow_engine", "backend": backendName(100 + i), "problem": "It is slow.", "cost": "That costs.", "advice": "Drain it."})
	}
	b := openFake(t, newFake(t, 3, 200, func(f *fakeNode) { f.extra = object{"findings": findings} }), desktop)
	b.awaitLive()
	text := b.text(`document.getElementById('overview').innerText`)
	if strings.Count(text, "It is slow.\nThat costs.\nWhat to do: Drain it.") != 6 || !strings.Contains(text, "2 more findings") || strings.Contains(text, "All is well") {
		t.Errorf("the overview says %q", text)
	}
	b.js(`document.querySelector('#findings a').click()`, nil)
	b.await(`document.querySelectorAll('#backend-list tbody tr').length === 1 && /gpu-101.*has a finding.*82 %.*140 ms/.test(document.querySelector('#backend-list tbody').textContent)`)
	b.expectNoBrowserErrors()
}

func TestANodeWithoutBackendsSaysWhatToDo(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 1, 0), desktop)
	b.awaitLive()
	if got := b.text(`document.querySelector('#backend-list .empty').innerText`); !strings.Contains(got, "--backend") || !strings.Contains(got, b.node.URL+"/backends") {
		t.Errorf("the empty table says %q", got)
	}
	b.shot("no-backends", false)
	b.expectNoBrowserErrors()
}

func TestAnExplanationIsATable(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 240), desktop)
	b.awaitLive()
	b.js(`document.getElementById('example').click()`, nil)
	b.js(`document.getElementById('explain-go').click()`, nil)
	b.await(`document.querySelectorAll('#explanation-detail tbody tr').length === 50`)
	if got := b.text(`document.querySelector('#explanation').textContent`); !strings.Contains(got, "has the longest known prefix") || !strings.Contains(got, "12 of 14 blocks") {
		t.Errorf("the explanation says %q", got)
	}
	if got := b.text(`document.querySelector('#explanation-detail tbody tr').className`); got != "chosen" {
		t.Errorf("the first candidate is %q, want the chosen one", got)
	}
	if got := b.text(`JSON.parse(document.querySelector('#explanation-detail pre').textContent).candidates.length`); got != "240" {
		t.Errorf("the JSON has %s candidates", got)
	}
	const terms = `[...document.querySelectorAll('#explanation-detail tr')].slice(0, 2).map((r) => [...r.cells].slice(6).map((c) => c.textContent)).join(' / ')`
	if got := b.text(terms); got != "Queue,Prefill,Decode,Session,Loading / 21 kB,1 kB,5 kB,−3 kB," {
		t.Errorf("the terms of the chosen backend's cost are %q", got)
	}
	b.js(`document.getElementById('explain').scrollIntoView()`, nil)
	b.shot("explanation", false)
	b.checkSentences()
	b.checkExamples()
	b.expectNoBrowserErrors()
	b.checkRefusedBodies()
}

// checkRefusedBodies fails unless an empty body and a malformed one each get a readable error.
func (b *tab) checkRefusedBodies() {
	b.Helper()
	b.js(`document.getElementById('request').value = ''; document.getElementById('explain-go').click()`, nil)
	b.await(`document.querySelector('#explanation .fault')?.textContent.includes('no request body yet')`)
	b.do(chromedp.SendKeys(chromedp.CSS("#request"), `{"model"`))
	b.js(`document.getElementById('explain-go').click()`, nil)
	b.await(`document.querySelector('#explanation .fault')?.textContent.includes('invalid_json')`)
}

func TestADrainNeedsConfirmationAndARefusalSaysWhy(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 4), desktop)
	b.awaitLive()
	press := `document.querySelector('[aria-label="Drain gpu-002"]').click()`
	b.js(press, nil)
	b.await(`document.getElementById('dialog').open`)
	b.shot("drain", false)
	b.js(`document.querySelector('#dialog-body button').click()`, nil)
	b.await(`!document.getElementById('dialog').open`)
	b.node.set(func() {
		if b.node.drained["gpu-002"] {
			t.Error("drained though it was cancelled")
		}
	})
	b.js(press, nil)
	b.js(`document.querySelector('#dialog-body .primary').click()`, nil)
	b.await(`document.querySelector('[aria-label="Undrain gpu-002"]')`)
	b.js(`document.querySelector('[aria-label="Undrain gpu-002"]').click()`, nil)
	b.js(`document.querySelector('#dialog-body .primary').click()`, nil)
	b.await(`document.querySelector('[aria-label="Drain gpu-002"]')`)
	b.expectNoBrowserErrors()

	b.node.set(func() { b.node.readOnly = true })
	b.js(`document.querySelector('[aria-label="Drain gpu-002"]').click()`, nil)
	b.js(`document.querySelector('#dialog-body .primary').click()`, nil)
	b.await(`document.querySelector('#dialog-body .fault').textContent.includes('may only be read')`)
	if b.text(`document.getElementById('login').hidden`) != "true" {
		t.Error("the page asks for a token that would not help")
	}
}

func TestATokenIsAskedForAndKept(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 1, 4, func(f *fakeNode) { f.token = "secret" }), desktop)
	b.await(`!document.getElementById('login').hidden`)
	b.shot("token", false)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), "wrong"+kb.Enter))
	b.await(`document.getElementById('login-note').textContent.includes('did not accept')`)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), "secret"+kb.Enter))
	b.awaitLive()
	if got := b.text(`document.getElementById('login').hidden && sessionStorage.getItem('kvca-token')`); got != "secret" {
		t.Errorf("the tab keeps %q", got)
	}
	b.js(`document.getElementById('forget').click()`, nil)
	b.await(`!document.getElementById('login').hidden && sessionStorage.getItem('kvca-token') === null`)
}

func TestOutageKeepsTheLastData(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 8), view{width: 1440, height: 900, query: "?speed=5"})
	b.awaitLive()
	b.node.set(func() { b.node.down = true })
	b.await(`!document.getElementById('outage').hidden`)
	if got := b.text(`document.getElementById('outage').textContent`); !strings.Contains(got, "gw-1 has not responded since") || !strings.Contains(got, "What you see is from") {
		t.Errorf("the outage says %q", got)
	}
	if got := b.text(`document.querySelectorAll('#backend-list tbody tr').length`); got != "8" {
		t.Errorf("%s rows are left of 8", got)
	}
	b.shot("outage", false)
	b.node.set(func() { b.node.down = false })
	b.js(`document.getElementById('retry').click()`, nil)
	b.await(`document.getElementById('outage').hidden && ` + isLive)
}

func TestHiddenPageDoesNotPoll(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 1, 4), view{width: 1440, height: 900, query: "?speed=20"})
	b.awaitLive()
	b.setHidden(true)
	b.await(`document.getElementById('connection').dataset.state === 'paused'`)
	b.js(`new Promise((done) => setTimeout(done, 100))`, nil) // lets requests in flight arrive
	before := b.node.requests()
	b.js(`new Promise((done) => setTimeout(done, 400))`, nil) // eight polling intervals
	if after := b.node.requests(); after != before {
		t.Errorf("%d requests while hidden", after-before)
	}
	b.setHidden(false)
	b.awaitLive()
	b.expectNoBrowserErrors()
}

func TestMinuteOfTrafficLeaksNothing(t *testing.T) {
	longtest.SkipIfShort(t)
	b := openFake(t, newFake(t, 3, 100, func(f *fakeNode) { f.stepped = true }), view{width: 1440, height: 900, query: "?speed=100"})
	b.awaitLive()
	newest := func() (seq int) {
		b.node.set(func() { seq = b.node.decided })
		return seq
	}
	pass := func(seconds int) {
		for end := b.now().Add(time.Duration(seconds) * time.Second); b.now().Before(end); time.Sleep(10 * time.Millisecond) {
			if b.ctx.Err() != nil {
				t.Fatal("the page does not ask any more")
			}
		}
	}
	pass(30)
	heap, nodes := b.memory()
	before := newest()
	pass(60)
	heapAfter, nodesAfter := b.memory()
	if seen := newest() - before; seen < 60*20 {
		t.Errorf("only %d requests in that minute", seen)
	}
	t.Logf("heap %.0f to %.0f kB, nodes %d to %d", heap/1e3, heapAfter/1e3, nodes, nodesAfter)
	// Leaking one row each second would add about 20,000 DOM nodes.
	if nodesAfter > nodes+1000 {
		t.Errorf("%d nodes of the document became %d", nodes, nodesAfter)
	}
	if heapAfter > heap+1e6 {
		t.Errorf("a heap of %.0f kB became %.0f kB", heap/1e3, heapAfter/1e3)
	}
	b.expectNoBrowserErrors()
}

// now is the node's time.
func (b *tab) now() (now time.Time) {
	b.node.set(func() { now = b.node.clock })
	return now
}

// memory returns the heap size in bytes and the number of DOM nodes, excluding garbage. The node
// does not respond meanwhile, since each response would add about 400 kB of garbage. The page may
// still be drawing the last response, so the lowest of several readings counts.
func (b *tab) memory() (heap float64, nodes int64) {
	b.Helper()
	heap, nodes = math.Inf(1), math.MaxInt64
	b.node.set(func() {
		for range 5 {
			call(b, heapprofiler.CollectGarbage, cdp.Empty{})
			nodes = min(nodes, call(b, memory.GetDOMCounters, cdp.Empty{}).Nodes)
			heap = min(heap, call(b, runtime.GetHeapUsage, cdp.Empty{}).UsedSize)
			b.js(`new Promise((done) => setTimeout(done, 50))`, nil) // lets finalizers run
		}
	})
	return heap, nodes
}

// checkSentences checks the sentence that explains each kind of routing decision.
func (b *tab) checkSentences() {
	b.Helper()
	for expression, want := range map[string]string{
		`import('/page/decision.js').then((m) => m.sentence({backend: 'gpu-1', reason: 'miss', chain_blocks: 2, matched_blocks: 0}))`: "gpu-1 was the cheapest: no eligible backend is known to hold any of the prompt, which has 2 blocks.",
		`import('/page/decision.js').then((m) => m.sentence({backend: 'gpu-1', reason: 'miss'}))`:                                     "gpu-1 was the cheapest: no eligible backend is known to hold any of the prompt, which is shorter than a block.",
		`import('/page/decision.js').then((m) => m.sentence({backend: 'gpu-1', reason: 'hit', chain_blocks: 3, matched_blocks: 1}))`:  "gpu-1 has the longest known prefix of the prompt. It is known to hold 1 of 3 blocks.",
		`import('/page/decision.js').then((m) => m.sentence({backend: 'gpu-1', reason: 'hit', chain_blocks: 0, matched_blocks: 0}))`:  "gpu-1 is known to have the beginning of the prompt cached, but less than a block of it.",
		`import('/page/decision.js').then((m) => m.reasonTitle({reason: 'hit', matched_blocks: 3, cached_tokens: 0}))`:                "An expected hit",
	} {
		var got string
		if b.js(expression, &got); got != want {
			b.Errorf("%s: %q, want %q", expression, got, want)
		}
	}
}

func TestPageShowsStatusToAHostThatGetsNoRequests(t *testing.T) {
	b := openFake(t, newFake(t, 1, 4, func(f *fakeNode) { f.statusOnly = true }), desktop)
	b.awaitLive()
	b.await(`document.getElementById('request-list').textContent.includes('--admin-open')`)
	b.await(`performance.getEntriesByType('resource').filter((r) => r.name.includes('/cache')).length > 1`)
	b.js(`document.getElementById('example').click(); document.getElementById('explain-go').click()`, nil)
	b.await(`document.querySelector('#explanation .fault')?.textContent.includes('--admin-open')`)
	b.node.set(func() {
		if b.node.refused > 3 {
			t.Errorf("the page was refused %d times, want only the first round's two lists and the decision", b.node.refused)
		}
	})
}

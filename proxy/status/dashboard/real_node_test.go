package dashboard

import (
	"fmt"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The fake node only reflects our assumptions, so this test uses a real node.
func TestARealNodeIsShown(t *testing.T) {
	longtest.SkipIfShort(t)
	b := open(t, RealNode(t), desktop)
	b.awaitLive()
	b.await(`document.querySelectorAll('#request-list tbody tr').length === 3`)
	for expression, want := range map[string]string{
		`document.getElementById('node').textContent`:                                      "gw-1",
		`[...document.querySelectorAll('#backend-list .state')].map((e) => e.textContent)`: "healthy,healthy",
		`document.querySelectorAll('#map .cell').length`:                                   "2",
		`document.querySelector('#request-list tbody tr').lastChild.textContent`:           "–",
		`document.querySelector('#caches .figure').textContent`:                            "60 % of prompt tokens cached",
		`/undefined|NaN|null|\[object/.test(document.body.innerText)`:                      "false",
		`document.querySelectorAll('#tiles .value')[2].textContent`:                        "60 %",
		`document.querySelector('#backend-list tbody').textContent.includes('60 %')`:       "true",
		`document.getElementById('index-state').textContent.startsWith('Off')`:             "true",
	} {
		b.await(`String(` + expression + `) === ` + fmt.Sprintf("%q", want))
	}
	b.js(`document.getElementById('example').click(); document.getElementById('explain-go').click()`, nil)
	b.await(`document.querySelectorAll('#explanation-detail tbody tr').length === 2`)
	b.js(`document.querySelector('[aria-label="Drain gpu-1"]').click(); document.querySelector('#dialog-body .primary').click()`, nil)
	b.await(`document.querySelector('[aria-label="Undrain gpu-1"]')`)
	b.expectNoBrowserErrors()
}

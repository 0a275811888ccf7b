//go:build !race

package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

func TestLongNamesInAnExplanationWrapOnAPhone(t *testing.T) {
	f := newFake(t, 1, 4, func(f *fakeNode) { f.explainedName = strings.Repeat("W", 47) })
	b := openQuick(t, f, 390)
	b.awaitLive()
	for part, body := range map[string]string{".sentence": `{}`, ".fault": `{"model":"unknown"}`} {
		b.js(fmt.Sprintf(`$('#request').value = %q; $('#explain-go').click()`, body), nil)
		b.await(fmt.Sprintf(`$('#explanation %s')?.textContent.includes('WWW')`, part))
		b.expect(part, map[string]string{`document.scrollingElement.scrollWidth`: "390"})
	}
}

func TestAPhoneShowsWhatEachTenantHasUsed(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 4), 390)
	b.awaitLive()
	b.expect("at 390 px", map[string]string{`$('#tenant-usage tbody tr').innerText.split(/\s+/).slice(0, 4).join(' ')`: "research 2,400 0 9.39M"})
}

func TestAPhoneShowsTheWholeErrorOfABackend(t *testing.T) {
	f := newFake(t, 1, 4)
	f.set(func() {
		list := f.backendList()
		list[0]["health"], list[0]["last_error"] = "unhealthy", `Get "http://10.1.0.1:8000/health": dial tcp 10.1.0.1:8000: connect: connection refused`
		f.extra = object{"backends": list}
	})
	b := openQuick(t, f, 390)
	b.awaitLive()
	b.expect("at 390 px", map[string]string{`$('#down .note').scrollWidth - $('#down .note').clientWidth`: "0"})
	b.shot("down-390", false)
}

func TestURLFragmentScrollsToItsSection(t *testing.T) {
	for _, hash := range []string{"#explain", "#requests"} {
		t.Run(hash, func(t *testing.T) {
			f := newFake(t, 3, 30)
			b := openQuickAt(t, f, 1440, hash)
			b.await(isLive)
			b.await(fmt.Sprintf(`(({ top }) => top >= $('.top').offsetHeight && top < 200)($(%q).getBoundingClientRect())`, hash))
		})
	}
}

func TestDueAndShareColumnsStayWhileNoTenantHasARequest(t *testing.T) {
	f := newFake(t, 1, 4, func(f *fakeNode) { f.extra = object{"queue": object{"limited": true, "auto": true}, "limits": nil} })
	b := openQuick(t, f, 1440)
	b.awaitLive()
	b.expect("in an idle second", map[string]string{`/Due/.test($('#tenant-usage thead').innerText)`: "true", `$('#slots').checkVisibility()`: "true"})
}

func TestTheKeyboardReachesThePagerAndKeepsItsFocus(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 30), 1440)
	b.awaitLive()
	const focused = `document.activeElement.ariaLabel ?? document.activeElement.textContent.slice(0, 20)`
	b.js(`$('#backend-list tbody button').focus()`, nil)
	for _, step := range []struct{ key, want string }{
		{kb.ArrowDown, "gpu-002"}, {kb.Tab, "Drain gpu-002"}, {kb.ArrowUp, "Drain gpu-001"}, {kb.Tab, "Back"}, {kb.Tab, "Next"}, {kb.Enter, "Next"}, {kb.Enter, "Next"},
	} {
		b.do(chromedp.KeyEvent(step.key))
		b.expect(fmt.Sprintf("after the key %q", step.key), map[string]string{focused: step.want})
	}
	b.expect("on the last page", map[string]string{`$('#pager span').textContent`: "26 to 30 of 30", `document.activeElement.ariaDisabled`: "true"})
}

func TestTheFocusStaysInItsSectionWhenAButtonGoes(t *testing.T) {
	b := openQuick(t, newFake(t, 1, 4), 1440)
	b.awaitLive()
	b.js(`$('#more-requests').focus()`, nil)
	b.do(chromedp.KeyEvent(kb.Enter), chromedp.KeyEvent(kb.Enter))
	b.await(`$('#more-requests').hidden`)
	b.expect("with the longest list", map[string]string{`document.activeElement.id`: "requests"})
}

func TestLinksInTheFooterUseTheToken(t *testing.T) {
	b := logIn(t)
	b.js(`$('footer [href="/cluster/status"]').click()`, nil)
	b.await(`document.querySelector('#dialog')?.innerText.includes('"cluster":"production"')`)
	b.shot("footer-link", false)
}

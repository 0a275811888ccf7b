package proxy

import (
	"encoding/json"
	"maps"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kvca/proxy/tenant"
)

func (p people) Tenants() []*tenant.Tenant { return slices.Collect(maps.Values(p)) }

func TestExplainKnowsTenants(t *testing.T) {
	for _, c := range []struct {
		tenant, key      string
		readOnly, hidden bool
	}{{"salted", "salted-key", false, false}, {"salted", "salted-key", true, true}, {"single", "single", false, false}, {"single", "single", true, true}} {
		inVirtualFleet(t, c.tenant, func(f *virtualFleet) {
			f.add("a", chatAnswer)
			f.ask(chatPath, chat(long(1, 4000)), "Authorization", c.key)
			next := chat(long(1, 4000), "yes", "go on")
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/explain?tenant="+c.tenant, strings.NewReader(next))
			if c.readOnly {
				r = WithReadOnlyAccess(r)
			}
			(&AdminConfig{Proxy: f.proxy}).explain(w, r)
			var e explanation
			f.must(json.Unmarshal(w.Body.Bytes(), &e))
			matched, _ := strconv.Atoi(f.ask(chatPath, next, "Authorization", c.key).header.Get("X-Kvca-Matched-Blocks"))
			if want := map[bool]int{false: matched}[c.hidden]; matched == 0 || e.MatchedBlocks != want || (e.Note != "") != c.hidden {
				f.Errorf("%+v: the request matched %d blocks, and explain says %s", c, matched, w.Body)
			}
		}, withTenants)
	}
}

func TestAReaderCannotExplainWithATenantsSalt(t *testing.T) {
	inVirtualFleet(t, "defaults", func(f *virtualFleet) {
		var in inbox
		f.add("e", in.serve)
		salted := in.sent(f, "a", chatPath, chat(long(1, 4000)))
		w := httptest.NewRecorder()
		(&AdminConfig{Proxy: f.proxy}).explain(w, WithReadOnlyAccess(httptest.NewRequest("POST", "/explain", strings.NewReader(salted))))
		var e explanation
		f.must(json.Unmarshal(w.Body.Bytes(), &e))
		if operator := f.explain("", salted); e.MatchedBlocks != 0 || operator.MatchedBlocks == 0 {
			f.Errorf("a reader sees %d cached blocks, and the operator %d", e.MatchedBlocks, operator.MatchedBlocks)
		}
	}, withSomeTenants(nil))
}

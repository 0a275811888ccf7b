package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/state/quota"
)

// addResolving adds an engine of the model m that can load team-a and team-b, and lists these cards too.
func (f *virtualFleet) addResolving(id, cards string) *virtualEngine {
	e := f.start(id, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if model := member(string(body), "model"); model != `"m"` && model != `"team-a"` && model != `"team-b"` {
			answers(404, "application/json", `{"error":{"message":"no such adapter"}}`)(w, r)
			return
		}
		answersJSON(`{"choices":[{"text":"x"}]}`)(w, r)
	})
	e.route("/v1/models", answersJSON(`{"data":[{"id":"m"},{"id":"hidden","parent":"m"}`+cards+`]}`))
	f.register(backend.Config{ID: id, Models: []string{"m", "team-*"}})
	return e
}

func TestAPrefixServesAdaptersThatNoEngineLists(t *testing.T) {
	var last lastRecord
	atBothDoors(t, "on demand", func(f *virtualFleet) {
		f.addResolving("e", "")
		ask := func(tenant, model string) reply {
			return f.ask(chatPath, `{"model":"`+model+`"}`, "Authorization", tenant)
		}
		f.want(ask("a", "team-b"), 403)
		f.want(ask("all", "hidden"), 404, "model_not_found")
		for i := range 3 {
			f.want(ask("all", fmt.Sprint("team-typo", i)), 404, "no such adapter")
		}
		for _, c := range [][3]string{{"a", "team-a", "team-a"}, {"a", "team-a", "team-a"}, {"all", "second", "team-b"}} {
			if r := ask(c[0], c[1]); r.status != 200 || last.Load().Model != c[2] {
				f.Errorf("%v: %v, billed as %q", c, r, last.Load().Model)
			}
		}
		if families, _ := f.registry.Gather(); strings.Contains(fmt.Sprint(families), "typo") {
			f.Error("a client's made-up name is a label of metrics")
		}
		if got := fmt.Sprint(f.pool.BaseModels(), f.pool.Models(), len(f.pool.ModelCards())); got != "[m] [m team-a team-b] 1" {
			f.Errorf("the base models, all models and the number of listed ones are %s", got)
		}
	}, last.option(), with(func(c *rigConfig) {
		c.Aliases = map[string]string{"second": "team-b"}
		c.Tenants = people{"all": {Name: "all"}, "a": {Name: "a", Models: []string{"team-a"}}}
	}))
}

func TestAnAdaptersLimitAppliesBeforeItsFirstSuccess(t *testing.T) {
	inVirtualFleet(t, "limited", func(f *virtualFleet) {
		f.addResolving("e", "")
		f.want(f.ask(chatPath, `{"model":"team-missing"}`, "Authorization", "key"), 404)
		f.want(f.ask(chatPath, `{"model":"team-missing"}`, "Authorization", "key"), 429, "team-missing")
	}, with(withLocalLimiter), with(func(c *rigConfig) {
		c.Tenants = people{"key": {Name: "acme", PerModel: map[string]quota.Limit{"team-missing": {Requests: .001}}}}
	}))
}

func TestAnAdapterThatOneEngineListsIsServedByAllWithItsPrefix(t *testing.T) {
	inVirtualFleet(t, "listed", func(f *virtualFleet) {
		f.addResolving("first", `,{"id":"team-a","parent":"m"}`)
		f.addResolving("later", "")
		f.must(f.pool.Drain("first"))
		time.Sleep(time.Second)
		f.want(f.ask(chatPath, `{"model":"team-a"}`), 200)
		if r := f.request(http.MethodGet, "http://gateway/v1/models", ""); !r.has(200, "team-a") || strings.Contains(r.text, "*") {
			f.Error(r)
		}
	})
}

package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

func TestAdaptersStayOnTheEngineThatHasLoadedThem(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, engine := range []struct{ owner, metrics, request string }{
		{"vllm", `vllm:lora_requests_info{max_lora="2",running_lora_adapters=""} 1`, `"model":"a%d"`},
		{"sglang", `sglang:lora_pool_slots_total{tp_rank="0"} 2.0`, `"model":"m","lora_path":"a%d"`},
	} {
		inBothDoors(t, engine.owner, func(f *virtualFleet) {
			cards := `{"id":"m"}`
			for i := range 6 {
				cards += fmt.Sprintf(`,{"id":"a%d","parent":"m","owned_by":%q}`, i, engine.owner)
			}
			for _, id := range []string{"x", "y", "z"} {
				e := f.start(id, chatAnswer)
				e.route("/v1/models", answers(200, "application/json", `{"data":[`+cards+`]}`))
				e.route("/metrics", answers(200, "text/plain", engine.metrics+"\n"))
				f.register(backend.Config{ID: id})
			}
			homes, adapters := map[int]string{}, map[string]int{}
			for i := range 36 {
				r := f.ask(chatPath, strings.Replace(chat(long(i, 1000)), `"model":"m"`, fmt.Sprintf(engine.request, i%6), 1))
				if i < 6 {
					homes[i] = r.backend
					adapters[r.backend]++
				}
				if r.status != 200 || r.backend != homes[i%6] || adapters[r.backend] > 2 {
					f.Fatalf("request %d got %v; the adapters are on %v", i, r, homes)
				}
			}
		})
	}
}

func TestUnloadedAdapterIsUnknown(t *testing.T) {
	for owner, name := range map[string]string{"vllm": "sql", "sglang": "m:sql"} {
		inBothDoors(t, owner, func(f *virtualFleet) {
			list := func(cards string) http.HandlerFunc { return answersJSON(`{"data":[{"id":"m"}` + cards + `]}`) }
			cards := fmt.Sprintf(`,{"id":"sql","parent":"m","owned_by":%q},{"id":"second"}`, owner)
			a, b := f.addListing("a", `{"id":"m"}`+cards, chatAnswer), f.addListing("b", `{"id":"m"}`+cards, chatAnswer)
			ask := func(model string) reply {
				backend.ReadModels(f.pool.Backends())
				return f.ask(chatPath, strings.Replace(chat("hi"), `"m"`, `"`+model+`"`, 1))
			}
			a.route("/v1/models", list(""))
			f.want(ask(name), 200)
			b.route("/v1/models", list(""))
			f.want(ask(name), 404, "model_not_found")
			f.want(ask("second"), 503, "no_backend") // a base model may come back
			b.route("/v1/models", list(cards))
			f.want(ask(name), 200)
		})
	}
}

func TestAnAdapterGoesToNoPathThatIgnoresIt(t *testing.T) {
	cards := func(owner, adapter string) string {
		return fmt.Sprintf(`{"id":"m","owned_by":%[1]q},{"id":%q,"parent":"m","owned_by":%[1]q}`, owner, adapter)
	}
	const asModel, asMember = `{"model":"m:sql"}`, `{"model":"m","lora_path":"sql"}`
	atBothDoors(t, "sglang", func(f *virtualFleet) {
		f.addListing("sglang", cards("sglang", "sql"), chatAnswer)
		for path, want := range map[string][2]int{
			chatPath: {200, 200}, "/v1/messages": {200, 400}, "/v1/responses": {400, 400}, "/generate": {400, 200}, "/v1/rerank": {400, 400},
			"/tokenize": {200, 200},
		} {
			f.want(f.ask(path, asModel), want[0])
			f.want(f.ask(path, asMember), want[1])
			f.want(f.ask(path, `{"model":"m","lora_path":null}`), 200)
		}
		f.want(f.ask("/v1/responses", asModel), 400, "adapter_ignored")

		f.addListing("vllm", cards("vllm", "m:sql"), chatAnswer)
		for range 8 {
			if byName, byMember := f.ask("/v1/responses", asModel), f.ask(chatPath, asMember); byName.backend != "vllm" || byMember.backend != "sglang" {
				f.Fatalf("got %v and %v", byName, byMember)
			}
		}
	})
	atBothDoors(t, "vllm", func(f *virtualFleet) {
		f.addListing("vllm", cards("vllm", "sql"), chatAnswer)
		f.want(f.ask(chatPath, asMember), 400, "adapter_ignored")
		f.want(f.ask(chatPath, `{"model":"sql","lora_path":"sql"}`), 200)
	})
}

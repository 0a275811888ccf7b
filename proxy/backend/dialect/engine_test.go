package dialect

import (
	"encoding/json"
	"fmt"
	"path"
	"strings"
	"testing"
)

// engineData is testdata/NAME/engine.json.
type engineData struct {
	Pages   map[string]json.RawMessage // by path
	Metrics map[string]string          // metrics path to file name
	// The name of each error begins with its expected cause. See the function meaning.
	Errors map[string]struct {
		Status int
		Body   string
	}
	Want struct {
		engineFacts
		Missing string // the model that the error "no model" is about
	}
}

// engineFacts is what the gateway learns from an engine's responses.
type engineFacts struct {
	Model         string // the last one listed
	Context       int64  // of that model, in tokens
	Requests      int    // running and waiting
	CacheTokens   int
	Slots, Ranks  int
	BootstrapPort int
}

func (e *engineData) get(path string, into any) error {
	if page, ok := e.Pages[path]; ok {
		return json.Unmarshal(page, into)
	}
	return nil
}

// forEachEngine fails for a dialect without test data.
func forEachEngine(t *testing.T, test func(*testing.T, *Dialect, *engineData)) {
	for _, d := range all {
		if d == Generic {
			continue
		}
		t.Run(d.Name, func(t *testing.T) {
			var e engineData
			if err := json.Unmarshal(capture(t, path.Join(d.Name, "engine.json")), &e); err != nil {
				t.Fatal(err)
			}
			test(t, d, &e)
		})
	}
}

func TestEachEngineIsDetectedAndRead(t *testing.T) {
	forEachEngine(t, func(t *testing.T, d *Dialect, e *engineData) {
		var list struct{ Data []json.RawMessage }
		if err := e.get(ModelsPath, &list); err != nil || len(list.Data) == 0 {
			t.Fatalf("no models: %v", err)
		}
		var cards []ModelCard
		for _, raw := range list.Data {
			cards = append(cards, ReadCard(raw))
		}
		var load Load
		if file, ok := e.Metrics[d.MetricsPath()]; ok {
			load = parseMetrics(capture(t, path.Join(d.Name, file)))
		}
		if found := Detect(cards, load.Dialect); found != d {
			t.Errorf("it is taken for %s", found.Name)
		}
		p, err := d.ReadProperties(e.get, cards)
		last := cards[len(cards)-1]
		got := engineFacts{
			Model: last.ID, Context: last.ContextLength(), Requests: int(load.Running + load.Waiting),
			CacheTokens: load.CacheTokens + p.Capacity.Tokens.Value, Slots: p.Capacity.Slots.Value,
			Ranks: p.Ranks, BootstrapPort: p.BootstrapPort,
		}
		if err != nil || got != e.Want.engineFacts {
			t.Errorf("got %+v and %v, want %+v", got, err, e.Want.engineFacts)
		}
		if d.LoadsPath == "" {
			return
		}
		if other, err := d.ParseLoads(e.Pages[d.LoadsPath]); err != nil || other.CacheTokens != load.CacheTokens {
			t.Errorf("%s gives %d tokens and %v, want %d", d.LoadsPath, other.CacheTokens, err, load.CacheTokens)
		}
	})
}

func meaning(d *Dialect, status int, body []byte, model string) string {
	switch {
	case SaysNoPath(status, body):
		return "no path"
	case status == 404 && SaysNoModel(body, model):
		return "no model"
	}
	_, cause := d.ReadError(status, body)
	return map[Cause]string{UnknownCause: "failure", QueueFull: "full queue", TooLong: "too long", BadRequest: "bad request", LoadFailed: "load failed"}[cause]
}

func TestEachEnginesErrorsAreUnderstood(t *testing.T) {
	forEachEngine(t, func(t *testing.T, d *Dialect, e *engineData) {
		if len(e.Errors) == 0 {
			t.Error("its data has no errors")
		}
		for name, answer := range e.Errors {
			if got := meaning(d, answer.Status, []byte(answer.Body), e.Want.Missing); !strings.HasPrefix(name, got) {
				t.Errorf("%q is taken for %q", name, got)
			}
		}
	})
}

func TestServersThatLoadOnDemandReportTheirLoadedModels(t *testing.T) {
	const swap, studio = `{"id":"a","owned_by":"llama-swap"}`, `{"id":"a","owned_by":"organization_owner"}`
	for _, c := range []struct{ card, path, page, want string }{
		{`{"id":"a","owned_by":"llama-swap","status":{"value":"loaded"}}`, "", "", "{[a] engine}"},
		{swap, "/running", `{"running":[{"model":"a","state":"stopping"},{"model":"b","state":"ready"}]}`, "{[b] engine}"},
		{swap, "/running", `{"running":[]}`, "{[] engine}"},
		{swap, "", "", "{[] }"},
		{studio, "/api/v1/models", `{"models":[{"key":"a","loaded_instances":[]},{"key":"b","loaded_instances":[{"id":"b"},{"id":"b:2"}]}]}`, "{[b b:2] engine}"},
		{studio, "/api/v0/models", `{"data":[{"id":"a","state":"not-loaded"},{"id":"b","state":"loaded"}]}`, "{[b] engine}"},
		{studio, "/api/v1/models", `{"error":"Unexpected endpoint or method."}`, "{[] }"},
	} {
		cards := []ModelCard{ReadCard([]byte(c.card))}
		e := engineData{Pages: map[string]json.RawMessage{c.path: []byte(c.page)}}
		p, err := Detect(cards, nil).ReadProperties(e.get, cards)
		if got := fmt.Sprint(p.Capacity.Loaded); err != nil || got != c.want {
			t.Errorf("%+v: got %s and %v", c, got, err)
		}
	}
}

func TestRouterModesMetricsWakeNoModel(t *testing.T) {
	card := func(id, state, arg string) ModelCard {
		return ReadCard(fmt.Appendf(nil, `{"id":%q,"status":{"value":%q,"args":[%q]}}`, id, state, arg))
	}
	drowsy := card("drowsy", "loaded", "--sleep-idle-seconds")
	for want, cards := range map[string][]ModelCard{
		"[/metrics?model=org%2Fm%3AQ4&autoload=false]": {card("org/m:Q4", "loaded", ""), drowsy},
		"[/metrics?model=drowsy&autoload=false]":       {card("a", "sleeping", ""), card("b", "loading", ""), card("c", "unloaded", ""), drowsy},
	} {
		if paths, perModel := llamaCpp.ModelMetricsPaths(cards); !perModel || fmt.Sprint(paths) != want {
			t.Errorf("got %v, want %s", paths, want)
		}
		if p, err := llamaCpp.ReadProperties(new(engineData).get, cards); err != nil || !p.MaySleep {
			t.Errorf("an idle router would be scraped: %+v, %v", p, err)
		}
	}
}

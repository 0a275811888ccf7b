package dialect

import (
	"encoding/json"
	"path"
	"strings"
	"testing"
)

// engineData is testdata/NAME/engine.json.
type engineData struct {
	Pages   map[string]json.RawMessage // by path
	Metrics map[string]string          // the file for the path of its metrics
	// Errors have names that begin with what they mean: see meaning.
	Errors map[string]struct {
		Status int
		Body   string
	}
	Want struct {
		engineFacts
		Missing string // the model that the error "no model" is about
	}
}

// engineFacts is what a backend learns from an engine's answers.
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
			load = ParseMetrics(capture(t, path.Join(d.Name, file)))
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
	case status == 404 && SaysNoPath(body):
		return "no path"
	case status == 404 && SaysNoModel(body, model):
		return "no model"
	}
	_, cause := d.ReadError(status, body)
	return map[Cause]string{UnknownCause: "failure", QueueFull: "full queue", TooLong: "too long", BadRequest: "bad request"}[cause]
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

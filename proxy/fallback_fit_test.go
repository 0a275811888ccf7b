package proxy

import (
	"strings"
	"testing"
	"time"
)

var withTwoFallbacks = with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"first", "second"}} })

// addDown adds a backend of the model m that is known to be down.
func (f *virtualFleet) addDown() {
	e := f.addLimited("own", "m", 131072)
	e.route("/health", status(503))
	e.answer(status(503))
	time.Sleep(time.Minute)
}

func TestFallbackThatIsTooShortIsSkipped(t *testing.T) {
	atBothDoors(t, "by its list", func(f *virtualFleet) {
		f.addDown()
		first := f.addLimited("first", "first", 8192)
		f.addLimited("second", "second", 131072)
		if r := f.ask(chatPath, chat(long(1, 80_000))); r.status != 200 || r.backend != "second" || first.served.Load() > 0 {
			f.Errorf("%v, and the first fallback got %d requests", r, first.served.Load())
		}
		if r := f.ask(chatPath, chat("hi")); r.backend != "first" {
			f.Errorf("a short prompt: %v", r)
		}
	}, withTwoFallbacks)
	inVirtualFleet(t, "one that would cut", func(f *virtualFleet) {
		f.addCuttingServer("first", 4096, 4096)
		f.addLimited("second", "second", 131072)
		if r := f.ask(chatPath, strings.Replace(chat(long(1, 18_000)), `"m"`, `"gone"`, 1)); r.backend != "second" {
			f.Error(r)
		}
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"gone": {"m:latest", "second"}} }))
	inVirtualFleet(t, "no backend lists the model", func(f *virtualFleet) {
		f.addLimited("first", "first", 8192)
		f.want(f.ask(chatPath, chat(long(1, 80_000))), 503, "too short")
	}, withTwoFallbacks)
}

func TestRequestGoesOnAfterAFallbacksRefusal(t *testing.T) {
	for _, code := range []int{400, 422, 500} {
		inVirtualFleet(t, "", func(f *virtualFleet) {
			f.addDown()
			f.addListing("first", `{"id":"first"}`, status(code))
			f.addListing("second", `{"id":"second"}`, chatAnswer)
			if r := f.ask(chatPath, chat("hi")); r.status != 200 || r.header.Get("X-Kvca-Model") != "second" {
				f.Errorf("after %d: %v", code, r)
			}
		}, withTwoFallbacks)
	}
}

func TestFallbacksRefusalNeverHidesTheFirstModelsError(t *testing.T) {
	addFallbacks := func(f *virtualFleet) {
		f.addListing("first", `{"id":"first"}`, status(400))
		f.addListing("second", `{"id":"second"}`, limitedTo(1))
	}
	atBothDoors(t, "down", func(f *virtualFleet) {
		f.addDown()
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 503, "no_backend", "fallback")
	}, withTwoFallbacks)
	inVirtualFleet(t, "full", func(f *virtualFleet) {
		f.add("own", status(429))
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 429, "engine says 429")
	}, withTwoFallbacks)
	inVirtualFleet(t, "broken", func(f *virtualFleet) {
		f.add("own", delayed(time.Second, aborts))
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 502, "closed the connection")
	}, withTwoFallbacks)
	inVirtualFleet(t, "the model's own 400 is final", func(f *virtualFleet) {
		f.add("own", status(400))
		f.addListing("first", `{"id":"first"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 400)
	}, withTwoFallbacks)
}

func TestTokenIDsFallBackOnlyWithinAVocabulary(t *testing.T) {
	requests := map[string]string{
		"/v1/completions": `{"model":"m","prompt":[1,2,3]}`,
		"/tokenize":       `{"model":"m","prompt":"hi"}`,
		"/detokenize":     `{"model":"m","tokens":[1]}`,
		chatPath:          `{"model":"m","messages":[],"logit_bias":{"7":1}}`,
	}
	for path, body := range requests {
		inVirtualFleet(t, path, func(f *virtualFleet) {
			f.add("own", aborts)
			first := f.addListing("first", `{"id":"first"}`, chatAnswer)
			f.want(f.ask(path, body), 502, "--same-vocabulary")
			f.must(f.pool.Drain("own"))
			f.want(f.ask(path, body), 503, "--same-vocabulary")
			f.addListing("second", `{"id":"second"}`, chatAnswer)
			if r := f.ask(path, body); r.backend != "second" || first.served.Load() > 0 {
				f.Errorf("%v, and the other vocabulary got %d requests", r, first.served.Load())
			}
		}, withTwoFallbacks, with(func(c *rigConfig) { c.SameVocabulary = map[string][]string{"second": {"m"}} }))
	}
}

package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// takesUpTo refuses a request that has more tokens, of four bytes each.
func takesUpTo(tokens int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); len(body)/4 > tokens {
			answers(400, "application/json", `{"object":"error","message":"The prompt's length should not exceed max_num_tokens"}`)(w, r)
			return
		}
		delayed(time.Second, chatAnswer)(w, r)
	}
}

func (f *virtualFleet) askChatsOf(n, bytes int) (failed int) {
	return f.flood(n, 1100*time.Millisecond, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(bytes+i, bytes))) })
}

func TestRefusalForLengthMovesOnWhereTheListedContextDoesNotExplainIt(t *testing.T) {
	const unlisted = `{"id":"m"}`
	for name, c := range map[string]struct{ short, long string }{
		"neither":                  {unlisted, unlisted},
		"the short lists too much": {`{"id":"m","max_model_len":20000}`, `{"id":"m","max_model_len":20000}`},
		"only the long":            {unlisted, `{"id":"m","max_model_len":20000}`},
		"only the short":           {`{"id":"m","max_model_len":1000}`, unlisted},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			var short []*virtualEngine
			for i := range 4 {
				short = append(short, f.addListing(fmt.Sprint("short", i), c.short, takesUpTo(1000)))
			}
			f.addListing("long", c.long, takesUpTo(20_000))
			served := func() (n int64) {
				for _, e := range short {
					n += e.served.Swap(0)
				}
				return n
			}
			if failed, refused := f.askChatsOf(40, 16_000), served(); failed > 0 || refused > 8 {
				f.Errorf("%d of 40 long prompts failed, and the short engines got %d", failed, refused)
			}
			if failed := f.askChatsOf(20, 400); failed > 0 || served() == 0 {
				f.Error("short prompts avoid the short engines too")
			}
			f.want(f.ask(chatPath, chat(long(0, 100_000))), 400, "max_num_tokens")
		})
	}
}

func TestPromptThatFitsNowhereTriesFewEnginesAndLeavesAllInUse(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		var attempts atomic.Int64
		for i := range 20 {
			f.add(fmt.Sprint("e", i), func(w http.ResponseWriter, r *http.Request) {
				attempts.Add(1)
				takesUpTo(1000)(w, r)
			})
		}
		f.want(f.ask(chatPath, chat(long(0, 16_000))), 400, "max_num_tokens")
		if attempts.Load() != 8 || f.pool.MayHaveAvoided() {
			f.Errorf("%d attempts; some engines are avoided: %t", attempts.Load(), f.pool.MayHaveAvoided())
		}
	})
}

func TestLongPromptFindsTheOneLongEngineAmongMany(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		for i := range 40 {
			f.add(fmt.Sprint("short", i), takesUpTo(1000))
		}
		f.add("long", takesUpTo(20_000))
		// A prompt that fails has found at least seven short engines that were not known.
		if failed := f.askChatsOf(40, 16_000); failed > 40/7 {
			f.Errorf("%d of 40 failed, although refusals are remembered", failed)
		}
	})
}

func TestSGLangsContextIsItsPool(t *testing.T) {
	for pool, want := range map[int]int64{0: 131_072, 16_000: 16_000, 131_071: 131_072, 131_072: 131_072} {
		inVirtualFleet(t, fmt.Sprint(pool), func(f *virtualFleet) {
			e := f.start("a", chatAnswer)
			e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"sglang","max_model_len":131072}]}`))
			e.route("/server_info", answersJSON(fmt.Sprintf(`{"dp_size":1,"allow_auto_truncate":true,"max_req_len":%d}`, pool)))
			f.register(backend.Config{ID: "a"})
			if got := f.pool.Get("a").Contexts.Length("m"); got != want {
				f.Errorf("a context of %d, want %d", got, want)
			}
			f.want(f.ask(chatPath, chat(long(0, 160_000))), map[bool]int{true: 400, false: 200}[want == 16_000])
		})
	}
}

func TestModelStaysWhereItHasLastRunUnlessThatIsBusy(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		var loads atomic.Int64
		var hosts []*virtualEngine
		for _, id := range []string{"a", "b"} {
			var loaded atomic.Value
			hosts = append(hosts, f.addListing(id, `{"id":"coder"},{"id":"writer"}`, func(w http.ResponseWriter, r *http.Request) {
				var request struct{ Model string }
				_ = json.NewDecoder(r.Body).Decode(&request)
				if loaded.Swap(request.Model) != request.Model {
					loads.Add(1)
				}
				delayed(time.Second, answersJSON(saying("fine")))(w, r)
			}))
		}
		for i := range 60 {
			f.want(f.ask(chatPath, chatFor([]string{"coder", "writer", "writer"}[i%3], i)), 200)
		}
		if loads.Load() != 2 {
			f.Errorf("%d loads, want one for each model", loads.Load())
		}
		before := hosts[0].served.Load()
		f.flood(20, 0, "fine", func(i int) <-chan reply { return f.begin(chatPath, chatFor("coder", 100+i)) })
		if share := hosts[0].served.Load() - before; share < 7 || share > 13 {
			f.Errorf("one host got %d of a burst of 20", share)
		}
	})
}

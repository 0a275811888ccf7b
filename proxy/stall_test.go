package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestRequestWithoutOutputLeavesALostEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for _, scheme := range schemes {
		for loss, lose := range map[string]func(*virtualFleet, *virtualEngine){
			"frozen":             func(_ *virtualFleet, e *virtualEngine) { e.frozen.Store(true) },
			"frozen and removed": func(f *virtualFleet, e *virtualEngine) { e.frozen.Store(true); f.pool.Remove(e.id) },
			"vanished": func(f *virtualFleet, e *virtualEngine) {
				f.network.Partition([]string{e.id}, []string{"gateway", "client", "well"})
			},
		} {
			for phase, answer := range map[string]http.HandlerFunc{"before headers": staysSilent, "after headers": api.sends(api.opening, staysSilent)} {
				inVirtualFleet(t, scheme+" "+loss+" "+phase, func(f *virtualFleet) {
					f.scheme = scheme
					lost := f.add("lost", answer)
					done := f.begin(api.path, api.body("hi"))
					f.add("well", api.sends(api.whole(), nil))
					lose(f, lost)
					if r := <-done; r.text != api.whole() || r.took > time.Minute || lost.served.Load() != 1 {
						f.Errorf("%v; the lost engine got %d requests", r, lost.served.Load())
					}
				})
			}
		}
	}
}

func TestFrozenEngineEndsItsRequestsWithAnError(t *testing.T) {
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			e := f.add("a", api.sends(api.opening+api.token, staysSilent))
			begun := f.begin(api.path, api.body("hi"))
			e.frozen.Store(true)
			f.want(f.ask(chatPath, chat("unstreamed")), 504, "backend_timeout", "--lost-after")
			if r := <-begun; !r.has(200, api.token, "stream_broken") || r.err == nil || r.took > time.Minute {
				f.Error(r)
			}
			if r := f.ask(api.path, api.body("late")); r.status != 504 {
				f.Errorf("at a backend that is known to be lost: %v, want 504 before any comment", r)
			}
			e.frozen.Store(false)
			e.answer(delayed(time.Minute, chatAnswer))
			time.Sleep(5 * time.Second)
			f.want(f.ask(chatPath, chat("thawed")), 200, "fine")
		})
	}
}

func TestPrefillOfMinutesIsServed(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, change := range map[string]func(*virtualFleet, *virtualEngine){
		"healthy":        func(*virtualFleet, *virtualEngine) {},
		"silent /health": func(_ *virtualFleet, e *virtualEngine) { e.route("/health", staysSilent) },
		"slow to all probes": func(_ *virtualFleet, e *virtualEngine) {
			e.route("/health", staysSilent)
			e.route("/v1/models", delayed(15*time.Second, status(503)))
		},
		"removed and shutting down": func(f *virtualFleet, e *virtualEngine) { f.pool.Remove(e.id); e.listener.Close() },
		"streams to another client": func(f *virtualFleet, e *virtualEngine) {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				for range 23 {
					delayed(30*time.Second, api.sends(api.token, nil))(w, r)
				}
			})
			f.begin(api.path, api.body("other"))
			e.frozen.Store(true)
		},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			e := f.add("a", api.sends("", delayed(11*time.Minute, api.sends(api.whole(), nil))))
			done := f.begin(api.path, api.body("hi"))
			change(f, e)
			f.want(<-done, 200, api.whole())
			time.Sleep(time.Minute)
		})
	}
}

func TestStreamTimeouts(t *testing.T) {
	longtest.SkipIfShort(t)
	limits := with(func(c *rigConfig) { c.StreamIdle, c.FirstOutputTimeout = 10*time.Second, time.Minute })
	for name, api := range streamAPIs {
		inVirtualFleet(t, name+" pauses", func(f *virtualFleet) {
			e := f.add("a", nil)
			for pause, word := range map[time.Duration]string{9 * time.Second: api.ending, 13 * time.Second: "--stream-idle"} {
				output := api.sends(api.token, delayed(pause, api.sends(api.token, delayed(pause, api.sends(api.ending, nil)))))
				e.answer(api.sends(api.opening, delayed(50*time.Second, output)))
				f.want(f.ask(api.path, api.body("hi")), 200, api.token, word)
			}
		}, limits)
		inVirtualFleet(t, name+" has no first output", func(f *virtualFleet) {
			f.add("a", api.sends(api.opening, staysSilent))
			done := f.begin(api.path, api.body("hi"))
			f.add("b", api.sends(api.whole(), nil))
			f.want(<-done, 200, api.whole())
		}, limits)
	}
	inVirtualFleet(t, "a slow client is no pause", func(f *virtualFleet) {
		whole := strings.Repeat(chunk, 4000) + lastOnes
		f.add("a", answers(200, eventStream, whole))
		resp, err := f.http.Post("http://gateway"+chatPath, "", strings.NewReader(chat("hi")))
		f.must(err)
		time.Sleep(30 * time.Second)
		if got := read(f, resp); got != whole {
			f.Errorf("got %d of %d bytes", len(got), len(whole))
		}
	}, limits)
}

func TestRefusalWithAStalledBodyEnds(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, scheme := range schemes {
		for code, want := range map[int]int{400: 400, 404: 200, 500: 200, 429: 200, 502: 200, 503: 200} {
			inVirtualFleet(t, scheme+" "+http.StatusText(code), func(f *virtualFleet) {
				f.scheme = scheme
				f.add("a", func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Content-Length", "50")
					answers(code, "application/json", "")(w, r)
					staysSilent(w, r)
				})
				done := f.begin(chatPath, chat("hi"))
				f.add("b", chatAnswer)
				if r := <-done; r.status != want || r.err != nil || r.took > 3*time.Second {
					f.Errorf("%v, want status %d", r, want)
				}
			})
		}
	}
}

func TestLongErrorPassesWholeUnlessItStalls(t *testing.T) {
	inVirtualFleet(t, "400", func(f *virtualFleet) {
		text := long(1, 300_000)
		e := f.add("a", answers(400, "text/plain", text))
		f.want(f.ask(chatPath, chat("hi")), 400, text)
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(400)
			io.WriteString(w, text)
			staysSilent(w, r)
		})
		if r := f.ask(chatPath, chat("hi")); r.err == nil || r.took > 5*time.Second {
			f.Error(r)
		}
	})
}

package proxy

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/bench/simtest"
	"kvca/bench/simtest/longtest"
	"kvca/proxy/backend"
)

func TestALargeBodyTakesLittleMoreThanItsSize(t *testing.T) {
	longtest.SkipIfShort(t)
	const size = 17_000_000
	sent := bytes.Repeat([]byte("0123456789"), size/10)
	for name, c := range map[string]struct {
		length, budget, maxAllocated int64
		fits                         bool
	}{
		"with its length": {size, size, size * 5 / 4, true},
		"chunked":         {-1, size + 1, size * 4, true},
		"over the budget": {size, size - 1, size / 4, false},
	} {
		cfg := new(activeConfig)
		cfg.MaxBodyBytes = size
		r := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(sent))
		r.ContentLength = c.length
		body := requestBody{budget: &bodyBudget{limit: c.budget}}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := cfg.readBody(http.NewResponseController(httptest.NewRecorder()), r, &body)
		runtime.ReadMemStats(&after)
		if (err == nil) != c.fits || c.fits && !bytes.Equal(body.data, sent) {
			t.Errorf("%s: read %d bytes: %v", name, len(body.data), err)
		}
		if got := int64(after.TotalAlloc - before.TotalAlloc); got > c.maxAllocated {
			t.Errorf("%s: allocated %d bytes, want at most %d", name, got, c.maxAllocated)
		}
		if body.release(); body.budget.used.Load() != 0 {
			t.Errorf("%s: %d bytes stay booked", name, body.budget.used.Load())
		}
	}
}

func TestWorkingCopiesWaitForEachOtherAndBodiesAreRefused(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		b := &bodyBudget{limit: 100}
		start := func(reserve func(int64) bool, n int64) <-chan bool {
			done := make(chan bool, 1)
			go func() { done <- reserve(n) }()
			synctest.Wait()
			return done
		}
		reserve := func(n int64) bool { return b.reserve(booking{bytes: n}) }
		if !reserve(90) || !b.reserveCopies(60) {
			t.Fatal("a full budget can't parse any of its bodies")
		}
		began := time.Now()
		if reserve(11) || time.Since(began) > 0 {
			t.Error("a body that has no room beside the others is not refused at once")
		}
		if b.reserveCopies(60) || time.Since(began) != maxCopyWait {
			t.Errorf("a second copy beyond the limit was booked, or waited for %v", time.Since(began))
		}
		body := start(reserve, 10)
		if len(body) > 0 {
			t.Error("a body did not wait for the copy in its way")
		}
		if b.releaseCopies(60); !<-body || !b.reserveCopies(60) {
			t.Fatal("no room after the copy's release")
		}
		copied := start(b.reserveCopies, 50)
		if b.releaseCopies(60); !<-copied || b.used.Load() != 150 {
			t.Errorf("%d bytes are booked, want 150", b.used.Load())
		}
	})
}

func TestEveryCopyOfABodyNeedsRoomInTheBudget(t *testing.T) {
	longtest.SkipIfShort(t)
	const size = 3 << 20
	padding := strings.Repeat("x", size)
	form := "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nalias\r\n--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + padding + "\r\n--b--\r\n"
	for name, c := range map[string]struct{ path, kind, body string }{
		"parsed":            {chatPath, "application/json", chat(padding)},
		"by an alias":       {"/v1/embeddings", "application/json", `{"model":"alias","input":"` + padding + `"}`},
		"a form's alias":    {"/v1/audio/transcriptions", "multipart/form-data; boundary=b", form},
		"filtered, no JSON": {"/run", "text/plain", padding},
	} {
		inBothDoors(t, name, func(f *virtualFleet) {
			budget := &f.proxy.budget
			f.add("a", delayed(time.Minute, chatAnswer))
			held := f.begin(c.path, c.body, "Content-Type", c.kind)
			time.Sleep(time.Second)
			if used := budget.used.Load(); used > size+1024 {
				f.Errorf("a request that waits for its engine holds %d bytes, want at most its body's", used)
			}
			f.want(<-held, 200)
			f.atRest()
			others := budget.limit - size - 1024 // the body fits beside them, and no copy of it
			budget.reserveCopies(others)
			f.want(f.ask(c.path, c.body, "Content-Type", c.kind), 503, "gateway_busy")
			budget.releaseCopies(others)
		}, with(func(r *rigConfig) {
			r.Aliases, r.Paths = map[string]string{"alias": "m"}, []string{"/run"}
			if c.path == "/run" {
				r.Steering.Strip = []string{"stripped"}
			}
		}))
	}
}

// The failed attempt may still be sending the body when it is prepared for a fallback model.
func TestFallbackModelLeavesTheBodyOfTheFailedAttemptIntact(t *testing.T) {
	const sent = `{"model":"m","prompt":"hi"}`
	body := requestBody{budget: &bodyBudget{limit: 1 << 20}}
	if err := body.grow(int64(len(sent))); err != nil {
		t.Fatal(err)
	}
	*body.buf = append(*body.buf, sent...)
	body.data = *body.buf
	sending := body.data
	for _, fallback := range []string{`"a longer name"`, `"x"`} {
		err := errors.Join(body.restoreModel(), body.replaceModel([2]int{9, 12}, []byte(fallback)))
		if want := strings.Replace(sent, `"m"`, fallback, 1); err != nil || string(body.data) != want || string(sending) != sent {
			t.Errorf("the next attempt sends %q and the failed one %q: %v", body.data, sending, err)
		}
	}
}

func TestBodyWithoutTransferFieldsCountsBesideTheClients(t *testing.T) {
	const size = 3 << 20
	inVirtualFleet(t, "guarded", func(f *virtualFleet) {
		f.start("a", delayed(time.Minute, chatAnswer)).route("/version", answersJSON(`{"version":"0.32.0"}`))
		f.register(backend.Config{ID: "a", Role: "decode", KVTransfer: "nixl"})
		f.must(f.pool.WaitReady(context.Background()))
		held := f.begin(chatPath, `{"kv_transfer_params":{},`+chat(strings.Repeat("x", size))[1:])
		time.Sleep(time.Second)
		if used := f.proxy.budget.used.Load(); used < 2*size {
			f.Errorf("%d bytes are booked for two bodies of %d", used, size)
		}
		f.want(<-held, 200)
	})
}

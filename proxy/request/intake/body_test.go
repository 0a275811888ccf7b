package intake

import (
	"bytes"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/setup"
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
		cfg := new(setup.ActiveConfig)
		cfg.MaxBodyBytes = size
		r := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(sent))
		r.ContentLength = c.length
		body := Body{budget: &bodyBudget{limit: c.budget}}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := body.readUpload(cfg, http.NewResponseController(httptest.NewRecorder()), r)
		runtime.ReadMemStats(&after)
		if (err == nil) != c.fits || c.fits && !bytes.Equal(body.Data, sent) {
			t.Errorf("%s: read %d bytes: %v", name, len(body.Data), err)
		}
		if got := int64(after.TotalAlloc - before.TotalAlloc); got > c.maxAllocated {
			t.Errorf("%s: allocated %d bytes, want at most %d", name, got, c.maxAllocated)
		}
		if body.Release(); body.budget.used.Load() != 0 {
			t.Errorf("%s: %d bytes stay booked", name, body.budget.used.Load())
		}
	}
}

func TestCopiesWaitForBudgetButBodiesAreRejectedAtOnce(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		b := &bodyBudget{limit: 100}
		start := func(reserve func(int64) bool, n int64) <-chan bool {
			done := make(chan bool, 1)
			go func() { done <- reserve(n) }()
			synctest.Wait()
			return done
		}
		reserve := func(n int64) bool { return b.reserve(budgetClaim{bytes: n}) }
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

// The failed attempt may still be sending the body when it is prepared for a fallback model.
func TestFallbackModelLeavesTheBodyOfTheFailedAttemptIntact(t *testing.T) {
	const sent = `{"model":"m","prompt":"hi"}`
	body := Body{budget: &bodyBudget{limit: 1 << 20}}
	if err := body.grow(int64(len(sent))); err != nil {
		t.Fatal(err)
	}
	*body.buf = append(*body.buf, sent...)
	body.Data = *body.buf
	sending := body.Data
	for _, fallback := range []string{`"a longer name"`, `"x"`} {
		err := errors.Join(body.RestoreModel(), body.ReplaceModel([2]int{9, 12}, []byte(fallback)))
		if want := strings.Replace(sent, `"m"`, fallback, 1); err != nil || string(body.Data) != want || string(sending) != sent {
			t.Errorf("the next attempt sends %q and the failed one %q: %v", body.Data, sending, err)
		}
	}
}

func TestEditThatOutgrowsTheBufferNeedsRoomInTheBudget(t *testing.T) {
	for budget, fits := range map[int64]bool{minBuffer: false, 3 * minBuffer: true} {
		body := Body{budget: &bodyBudget{limit: budget}}
		if err := body.grow(minBuffer); err != nil {
			t.Fatal(err)
		}
		body.Data = (*body.buf)[:minBuffer]
		if err := body.ReplaceModel([2]int{0, 1}, []byte("longer")); (err == nil) != fits || fits && body.Booked != int64(cap(body.Data)) {
			t.Errorf("with a budget of %d: %d bytes are booked, %v", budget, body.Booked, err)
		}
		if body.Release(); body.budget.used.Load() != 0 {
			t.Errorf("%d bytes stay booked", body.budget.used.Load())
		}
	}
}

func TestMain(m *testing.M) {
	OnBufferRelease = func(b []byte) { clear(b) }
	m.Run()
}

func checksumOf(text string) uint32 {
	return (&Body{Text: bodyfilter.Text{Data: []byte(text)}}).Checksum()
}

func TestChecksumIgnoresTheGatewaysEdits(t *testing.T) {
	for _, text := range []string{`{"model":"m"}`, `{"model":"m","stream_options":{}}`, `{"stream_options":null,"model":"m"}`} {
		for _, model := range []string{"", `"fallback"`} {
			body := Body{Text: bodyfilter.Text{Data: []byte(text)}, budget: &bodyBudget{limit: 1 << 20}}
			at := strings.Index(text, `"m"`)
			if model != "" && body.ReplaceModel([2]int{at, at + 3}, []byte(model)) != nil {
				t.Fatal("the model was not replaced")
			}
			if !body.AskForUsage(strings.Contains(text, "stream_options"), false) || body.Checksum() != checksumOf(text) {
				t.Errorf("%s has another checksum than %s", body.Data, text)
			}
		}
	}
}

func TestChecksumOfFormIgnoresOnlyItsBoundary(t *testing.T) {
	form := func(boundary, file string) uint32 {
		return checksumOf("--" + boundary + "\r\n\r\n" + file + "\r\n--" + boundary + "--\r\n")
	}
	if first, repeat, other := form("a", "one"), form("b", "one"), form("a", "two"); first != repeat || first == other {
		t.Errorf("a form has %x, its repeat %x, and another file %x", first, repeat, other)
	}
}

func TestAskingForUsageCopiesOnlyAFullBuffer(t *testing.T) {
	for size, wantCopy := range map[int]bool{100: false, minBuffer: true, 2 * maxPooledBuffer: false} {
		body := Body{budget: &bodyBudget{limit: 1 << 30}}
		if err := body.grow(int64(size)); err != nil {
			t.Fatal(err)
		}
		body.Data = append(append(*body.buf, bytes.Repeat([]byte(" "), size-7)...), `{"a":1}`...)
		first := &body.Data[0]
		if !body.AskForUsage(false, false) || !bytes.HasSuffix(body.Data, []byte(`{"a":1,"stream_options":{"include_usage":true}}`)) {
			t.Errorf("%d bytes end in %q", size, bytes.TrimSpace(body.Data))
		}
		if copied := first != &body.Data[0]; copied != wantCopy {
			t.Errorf("%d bytes: copied %t", size, copied)
		}
		body.Release()
		if used := body.budget.used.Load(); used != 0 {
			t.Errorf("%d bytes stay booked", used)
		}
	}
}

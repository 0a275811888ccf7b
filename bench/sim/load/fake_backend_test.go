package load

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestCheckBodyDetectsCorruptionInCompleteAndTruncatedBodies(t *testing.T) {
	sent := strings.Repeat("a", 20_000)
	for _, c := range []struct {
		received string
		end      error
		corrupt  int64
	}{
		{sent, io.EOF, 0},
		{sent[:9000], io.ErrUnexpectedEOF, 0},
		{sent[:checksumBytes], io.EOF, 1},
		{sent[1:] + "b", io.EOF, 1},
		{sent[:5000] + "b" + sent[:5000], io.ErrUnexpectedEOF, 1},
	} {
		b := &fakeBackend{cfg: DefaultFakeConfig()}
		r := httptest.NewRequest("POST", "/", io.MultiReader(strings.NewReader(c.received), iotest.ErrReader(c.end)))
		r.Header.Set(ChecksumHeader, Checksums([]byte(sent)))
		b.checkBody(httptest.NewRecorder(), r)
		if s := b.stats(); s.Checked != 1 || s.Corrupt != c.corrupt {
			t.Errorf("%d bytes and %v: %+v", len(c.received), c.end, s)
		}
	}
}

func TestStoppedSchedulerHoldsRequestsBehindAHealthyAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	for state, awake := range map[SchedulerState]string{Asleep: "0", Hung: "1"} {
		f := startFakes(t, func(c *FakeConfig) { c.Backends = 1 })
		url := f.URLs()[0]
		if err := SetScheduler(t.Context(), url, state); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		text, err := post(t, ctx, url, `{"stream":true}`)
		cancel()
		if err == nil || text != "" {
			t.Errorf("%s: answered %q", state, text)
		}
		resp, err := http.Get(url + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		metrics, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		for _, want := range []string{`tokens_total{model_name="fake"} 0`, `{sleep_state="awake"} ` + awake} {
			if !strings.Contains(string(metrics), want) {
				t.Errorf("%s: the metrics lack %s:\n%s", state, want, metrics)
			}
		}
		if err := SetScheduler(t.Context(), url, Running); err != nil {
			t.Fatal(err)
		}
		if _, err := post(t, t.Context(), url, "{}"); err != nil || f.Stats().Backends[0].Peak < 1 {
			t.Errorf("%s: afterwards %v, with %+v", state, err, f.Stats())
		}
	}
}

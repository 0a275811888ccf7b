package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
	"kvca/proxy/observe"
)

// busyHistory has served requests for a model in the second before now, and has two in flight.
func busyHistory(now int64, model string, requests int, firstByte time.Duration) *History {
	clock := now - 1
	h := NewHistory(HistoryConfig{Now: func() time.Time { return time.Unix(clock, 0) }, InFlight: func() int64 { return 2 }})
	for range requests {
		h.Ended(&observe.Record{Model: model, Status: 200, Streamed: true, FirstByte: firstByte, PromptTokens: 100, CachedTokens: 25})
	}
	clock = now
	return h
}

func liveOf(t *testing.T, h *History, query string) (live liveResponse) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeLive(w, httptest.NewRequest(http.MethodGet, "/live?"+query, nil))
	if err := json.Unmarshal(w.Body.Bytes(), &live); err != nil {
		t.Fatal(err)
	}
	return live
}

func TestClusterScopeAddsPeersWhateverTheirClocks(t *testing.T) {
	own := busyHistory(5000, "a", 17, 10*time.Millisecond)
	own.cfg.AskPeers = func(_ context.Context, seconds uint16) map[string][]byte {
		return map[string][]byte{
			"ahead":  busyHistory(9000, "a", 6, time.Second).Report(seconds),
			"behind": busyHistory(1000, "b", 20, time.Second).Report(seconds),
			"silent": nil,
			"cut":    []byte(`{"minute":"AQID"}`),
		}
	}
	live := liveOf(t, own, "scope=cluster")
	got := fmt.Sprint(live.Nodes, live.MissingNodes, live.Minute.Requests, live.List[0].Requests, live.List[1].InFlight, live.Minute.CachedTokens)
	if want := "3 [cut silent] 43 43 6 1075"; got != want || *live.Minute.P50 < 900 {
		t.Errorf("got %s and a median of %v ms, want %s and a second", got, *live.Minute.P50, want)
	}
	if m := live.Models; len(m) != 2 || m[0].Requests != 23 || *m[0].P50 > 11 || m[1].Model != "b" {
		t.Errorf("models: %+v", m)
	}
	if alone := liveOf(t, own, ""); alone.Minute.Requests != 17 || alone.Nodes != 1 {
		t.Errorf("without a scope: %+v", alone)
	}
}

func TestModelsAreBoundedAndExpire(t *testing.T) {
	now := time.Unix(5000, 0)
	h := NewHistory(HistoryConfig{Now: func() time.Time { return now }})
	for i := range maxModels + 10 {
		h.Ended(&observe.Record{Model: fmt.Sprint("m", i)})
	}
	now = now.Add(time.Minute)
	if m := liveOf(t, h, "").Models; len(m) != maxModels+1 || m[maxModels].Model != "" || m[maxModels].Requests != 10 {
		t.Errorf("want %d models, then 10 other requests: %+v", maxModels, m)
	}
	now = now.Add(time.Second)
	if m := liveOf(t, h, "").Models; len(m) > 0 || len(h.traffic.models) > 0 {
		t.Errorf("%d models are shown and %d kept after a minute", len(m), len(h.traffic.models))
	}
}

func FuzzAddPeer(f *testing.F) {
	f.Add(busyHistory(5000, "a", 1, time.Second).Report(2))
	f.Fuzz(func(t *testing.T, text []byte) {
		own := busyHistory(5000, "a", 1, time.Second)
		own.cfg.AskPeers = func(context.Context, uint16) map[string][]byte { return map[string][]byte{"peer": text} }
		if live := liveOf(t, own, "scope=cluster&since=4999"); len(live.List) != 2 {
			t.Errorf("%d seconds, want the 2 that were asked for", len(live.List))
		}
	})
}

func TestPageNamesNodesThatItsChartsLackAndFitsThem(t *testing.T) {
	longtest.SkipIfShort(t)
	f := newFake(t, 3, 8, func(f *fakeNode) { f.stepped = true })
	f.set(func() {
		config := f.live.cfg
		config.AskPeers = func(_ context.Context, seconds uint16) map[string][]byte {
			return map[string][]byte{"gw-2": busyHistory(5000, "m", 600, time.Second).Report(seconds), "gw-3": nil}
		}
		f.live = NewHistory(config)
		f.play(f.clock.Add(20 * time.Second))
	})
	b := openFake(t, f, desk)
	b.awaitLive()
	if got := b.text(`document.getElementById('coverage').innerText`); got != "The charts lack the requests of gw-3." {
		t.Errorf("the note says %q", got)
	}
	// The chart has a figure a tenth of the way in, where a chart of ten minutes has none yet.
	b.await(`(() => {
		const over = document.querySelector('#tiles .u-over');
		const box = over.getBoundingClientRect();
		over.dispatchEvent(new MouseEvent('mousemove', { clientX: box.left + box.width / 10, clientY: box.top + 20, movementX: 1 }));
		return /^at/.test(document.querySelector('#tiles .note').textContent) && /\d/.test(document.querySelector('#tiles .value').textContent);
	})()`)
	b.shot("cluster-traffic", false)
	b.clean()
}

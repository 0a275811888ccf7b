package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// get calls a handler and decodes its JSON response into v.
func get(t testing.TB, h http.HandlerFunc, url string, v any) int {
	t.Helper()
	w := httptest.NewRecorder()
	h(w, httptest.NewRequest(http.MethodGet, url, nil))
	if v != nil {
		if err := json.Unmarshal(w.Body.Bytes(), v); err != nil {
			t.Fatalf("GET %s: %v in %s", url, err, w.Body)
		}
	}
	return w.Code
}

func TestLiveReturnsTheSecondsSinceTheGivenTime(t *testing.T) {
	l, c := newLive()
	first := c.at.Unix()
	for range 5 {
		l.Ended(sampleRecord())
		c.at = c.at.Add(time.Second)
	}
	for since, want := range map[string]int{"": 6, "?since=0": 6, fmt.Sprintf("?since=%d", first+4): 2, "?since=9000000000000000000": 0} {
		var a liveResponse
		if code := get(t, l.ServeLive, "/live"+since, &a); code != http.StatusOK || len(a.List) != want {
			t.Errorf("/live%s: status %d, %d seconds, want %d", since, code, len(a.List), want)
		}
		if a.Now != first+5 || a.Minute.Over != 5 || a.Minute.Requests != 5 || a.Minute.Reasons["hit"] != 5 {
			t.Errorf("/live%s: %+v", since, a)
		}
	}
}

func TestAnAnswerNeverHasMoreThanTenMinutes(t *testing.T) {
	l, c := newLive()
	for range 2 * keptSeconds {
		l.Ended(sampleRecord())
		c.at = c.at.Add(time.Second)
	}
	var a liveResponse
	get(t, l.ServeLive, "/live", &a)
	if len(a.List) != keptSeconds || a.Minute.Over != 60 || a.Minute.Requests != 60 {
		t.Errorf("%d seconds, minute %+v", len(a.List), a.Minute)
	}
}

func TestDecisionsAreAnsweredInPages(t *testing.T) {
	l, _ := newLive()
	r := sampleRecord()
	r.Decision.Candidates = []plan.Candidate{{Backend: "b"}}
	for range 300 {
		l.Ended(r)
	}
	for query, want := range map[string]struct {
		first, last uint64
		candidates  int
	}{
		"":                           {251, 300, 0},
		"?limit=200":                 {101, 300, 0},
		"?after=298":                 {299, 300, 0},
		"?after=10&limit=3":          {298, 300, 0},
		"?after=299&details=true":    {300, 300, 1},
		"?seq=200":                   {200, 200, 1},
		"?seq=100":                   {},
		"?seq=301":                   {},
		"?after=300":                 {},
		"?after=9000000000000000000": {},
	} {
		var a struct {
			Newest    uint64
			Decisions []Decision
		}
		if code := get(t, l.ServeDecisions, "/decisions"+query, &a); code != http.StatusOK || a.Newest != 300 {
			t.Fatalf("%s: status %d, newest %d", query, code, a.Newest)
		}
		if len(a.Decisions) == 0 {
			if want.last != 0 {
				t.Errorf("%s: no decision", query)
			}
			continue
		}
		if got := a.Decisions; got[0].Seq != want.first || got[len(got)-1].Seq != want.last || len(got) != int(want.last-want.first+1) ||
			len(got[0].Decision.Candidates) != want.candidates || got[0].Listed != 1 {
			t.Errorf("%s: %d decisions from %d to %d with %d candidates, want %+v", query, len(got), got[0].Seq, got[len(got)-1].Seq, len(got[0].Decision.Candidates), want)
		}
	}
}

func TestInvalidQueriesAreRejected(t *testing.T) {
	l, _ := newLive()
	for url, h := range map[string]http.HandlerFunc{
		"/live?since=-1": l.ServeLive, "/live?since=99999999999999999999": l.ServeLive,
		"/decisions?after=x": l.ServeDecisions, "/decisions?limit=0": l.ServeDecisions,
		"/decisions?limit=201": l.ServeDecisions, "/decisions?seq=1.5": l.ServeDecisions,
	} {
		var a struct {
			Error struct{ Code, Message, Param string }
		}
		if code := get(t, h, url, &a); code != http.StatusBadRequest || !strings.HasPrefix(a.Error.Code, "invalid_") || a.Error.Message == "" {
			t.Errorf("%s: status %d, %+v", url, code, a)
		}
	}
}

func TestRecentPercentilesCoverAllStreamsOfTenSeconds(t *testing.T) {
	l, c := newLive()
	ended := func(firstToken time.Duration) {
		r := sampleRecord()
		r.Streamed, r.FirstByte = true, firstToken
		l.Ended(r)
	}
	for range 3 {
		ended(time.Second)
	}
	for second := 1; second <= recentSeconds; second++ {
		c.at = c.at.Add(time.Second)
		ended(10 * time.Millisecond)
		var a liveResponse
		get(t, l.ServeLive, fmt.Sprintf("/live?since=%d", c.at.Unix()), &a)
		if p90 := a.List[0].RecentP90; (p90 > 900) != (second < recentSeconds) {
			t.Errorf("%d s after the slow streams, p90 is %v ms", second, p90)
		}
	}
}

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

func TestPageListsNodesMissingFromItsChartsAndFitsTheCharts(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	f := newFake(t, 3, 8, func(f *fakeNode) { f.stepped = true })
	f.set(func() {
		config := f.live.cfg
		config.AskPeers = func(_ context.Context, seconds uint16) map[string][]byte {
			return map[string][]byte{"gw-2": busyHistory(5000, "m", 600, time.Second).Report(seconds), "gw-3": nil}
		}
		f.live = NewHistory(config)
		f.play(f.clock.Add(20 * time.Second))
	})
	b := openFake(t, f, desktop)
	b.awaitLive()
	if got := b.text(`document.getElementById('coverage').innerText`); got != "Requests of gw-3 are missing (stopped, restarted or not responding)." {
		t.Errorf("the note says %q", got)
	}
	// The chart must have a value at 10 % of its width, where a ten-minute chart would have none
	// yet.
	b.await(`(() => {
		const over = document.querySelector('#tiles .u-over');
		const box = over.getBoundingClientRect();
		over.dispatchEvent(new MouseEvent('mousemove', { clientX: box.left + box.width / 10, clientY: box.top + 20, movementX: 1 }));
		return /^at/.test(document.querySelector('#tiles .note').textContent) && /\d/.test(document.querySelector('#tiles .value').textContent);
	})()`)
	b.shot("cluster-traffic", false)
	b.expectNoBrowserErrors()
}

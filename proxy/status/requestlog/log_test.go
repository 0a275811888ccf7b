package requestlog

import (
	"encoding/json"
	"fmt"
	"net/url"
	"runtime"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

var noon = time.Date(2030, 1, 31, 12, 0, 0, 0, time.UTC)

// answered returns a request that arrived the given number of seconds after noon, and that gpu-1
// served in took.
func answered(id string, second int, took time.Duration) *observe.Record {
	return &observe.Record{
		ID: id, Model: "m", Endpoint: "/v1/chat/completions", Began: noon.Add(time.Duration(second) * time.Second), Status: 200, Attempts: 1,
		Sent: 1, Duration: took, PromptTokens: -1, CachedTokens: -1, OutputTokens: -1, Decision: &plan.Decision{Backend: "gpu-1"},
	}
}

func changed(r *observe.Record, change func(*observe.Record)) *observe.Record {
	change(r)
	return r
}

func parse(t testing.TB, query string) *Query {
	t.Helper()
	parameters, _ := url.ParseQuery(query)
	q, fault := ParseQuery(parameters, noon.Add(time.Minute))
	if fault != nil {
		t.Fatalf("%s: %v", query, fault.Err)
	}
	return q
}

func find(t testing.TB, l *Log, query string) *List {
	t.Helper()
	return l.Find(parse(t, query), "gw-1", noon.Add(time.Minute))
}

func ids(list *List) string {
	var all []string
	for _, r := range list.Requests {
		all = append(all, r.RequestID)
	}
	return strings.Join(all, " ")
}

func TestTimelineAddsUpAndReportsTheMainDelay(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	retried := &observe.FailedAttempt{}
	for want, r := range map[string]observe.Record{
		"queue: [{gateway 1} {queue 6000} {engine 999}]":               {Gateway: ms, Queued: 6 * s, Attempts: 1, Sent: 6*s + ms, FirstByte: 7 * s, Duration: 7 * s},
		"prefill: [{gateway 1} {prefill 4000}]":                        {AsksForStream: true, Gateway: ms, Attempts: 1, Sent: ms, Duration: 4*s + ms},
		"held: [{gateway 2} {held 20000} {queue 10000}]":               {Queued: 30 * s, Held: 20 * s, Duration: 30*s + 2*ms},
		"queue: [{gateway 2} {queue 30000}]":                           {Queued: 30 * s, Duration: 30*s + 2*ms},
		"prefill: [{gateway 1} {prefill 2999} {decode 1000}]":          {Gateway: ms, Attempts: 1, Sent: ms, Streamed: true, FirstByte: 3 * s, Duration: 4 * s},
		"prefill: [{gateway 1} {prefill 8999}]":                        {Gateway: ms, Attempts: 1, Sent: ms, Streamed: true, Duration: 9 * s},
		"prefill: [{gateway 1} {prefill 3000} {decode 999}]":           {Gateway: ms, Attempts: 1, Sent: ms, Prefill: 3 * s, FirstByte: 4 * s, Duration: 4 * s},
		"decode: [{gateway 1} {load 999} {decode 8000}]":               {Gateway: ms, Attempts: 1, Sent: ms, LoadsModel: true, Streamed: true, FirstByte: s, Duration: 9 * s},
		"load: [{gateway 1} {load 8999}]":                              {Gateway: ms, Attempts: 1, Sent: ms, LoadsModel: true, FirstByte: 9 * s, Duration: 9 * s},
		"retry: [{gateway 1} {queue 1000} {retry 3999} {engine 1000}]": {Gateway: ms, Queued: s, Attempts: 2, Retried: retried, Sent: 5 * s, Duration: 6 * s},
		"retry: [{gateway 1} {retry 5999}]":                            {Gateway: ms, Attempts: 1, Retried: retried, Duration: 6 * s},
		"none: [{gateway 5} {engine 1}]":                               {Gateway: 5 * ms, Attempts: 1, Sent: 5 * ms, Duration: 6 * ms},
		"engine: [{engine 2000}]":                                      {Attempts: 3, Duration: 2 * s},
		"none: [{gateway 1} {engine 9}]":                               {Gateway: ms, Attempts: 1, Sent: ms, Status: 101, FirstByte: 10 * ms, Duration: time.Hour},
		"gateway: [{gateway 5000} {engine 1000}]":                      {Gateway: 5 * s, Attempts: 1, Sent: 5 * s, Duration: 6 * s},
		"none: [{gateway 1}]":                                          {Duration: ms},
	} {
		if got := describeTimes(&r); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// describeTimes returns a request's main delay and its stages.
func describeTimes(r *observe.Record) string {
	var e entry
	e.fill(r, 1, false)
	return fmt.Sprint(stageNames[e.mainDelay], ": ", e.timeline.spans())
}

// stream returns a request with the given times for the queue, the first output and decoding. Its
// prefill usually takes 100 ms, and its decoding 6 s.
func stream(id string, queued, untilOutput, writing time.Duration) *observe.Record {
	return changed(answered(id, 0, queued+untilOutput+writing), func(r *observe.Record) {
		r.Streamed, r.OutputTokens, r.Usual = true, 300, observe.UsualTimes{Prefill: 100 * time.Millisecond, Writing: 6 * time.Second}
		r.Queued, r.Sent, r.FirstByte = queued, max(queued, 1), queued+untilOutput+1
		r.Duration++
	})
}

func TestDecodingAtTheUsualSpeedIsNotADelay(t *testing.T) {
	const s = time.Second
	unstreamed := func(r *observe.Record) { r.Streamed = false }
	for i, c := range []struct {
		want string
		*observe.Record
	}{
		{"queue", stream("", 4*s, s/10, 6*s)},
		{"queue", stream("", s, s/10, 8*s)},
		{"decode", stream("", 4*s, s/10, 20*s)},
		{"none", stream("", s/100, s/20, 6*s)},
		{"none", stream("", 0, s/5, 6*s)},
		{"queue", changed(stream("", 4*s, 9*s, 6*s), func(r *observe.Record) { r.Usual.Hidden = 8 * s })},
		{"queue", changed(stream("", 4*s, s/10, 20*s), func(r *observe.Record) { r.Usual = observe.UsualTimes{} })},
		{"queue", changed(stream("", 4*s, s/10, 6*s), unstreamed)},
		{"none", changed(stream("", s/100, s/10, 6*s), unstreamed)},
		{"engine", changed(stream("", 4*s, s/10, 20*s), unstreamed)},
	} {
		if got := describeTimes(c.Record); !strings.HasPrefix(got, c.want+":") {
			t.Errorf("case %d: got %s, want the main delay %s", i, got, c.want)
		}
	}
}

func TestExtraTimeCountsAsAWaitOnlyIfTheEngineHasABacklog(t *testing.T) {
	const s = time.Second
	for want, change := range map[string]func(*observe.Record){
		"backlog: [{queue 1000} {backlog 11850} {prefill 150} {decode 6000}]":   func(*observe.Record) {},
		"backlog: [{queue 1000} {backlog 8850} {prefill 3150} {decode 6000}]":   func(r *observe.Record) { r.Usual.Hidden = 2 * s },
		"backlog: [{queue 1000} {backlog 8850} {engine 9150}]":                  func(r *observe.Record) { r.Streamed = false },
		"backlog: [{queue 1000} {backlog 17850} {prefill 150}]":                 func(r *observe.Record) { r.FirstByte = 0 },
		"prefill: [{queue 1000} {prefill 12000} {decode 6000}]":                 func(r *observe.Record) { r.Backlog = 0 },
		"prefill: [{queue 1000} {prefill 12000} {decode 6000}] (a long prompt)": func(r *observe.Record) { r.Usual.Prefill = 10 * s },
		"prefill: [{queue 1000} {prefill 12000} {decode 6000}] (no speed)":      func(r *observe.Record) { r.Usual.Prefill = 0 },
		"engine: [{queue 1000} {engine 18000}] (no pace)":                       func(r *observe.Record) { r.Streamed, r.Usual.Writing = false, 0 },
		"load: [{queue 1000} {load 12000} {decode 6000}]":                       func(r *observe.Record) { r.LoadsModel = true },
	} {
		r := stream("", s, 12*s, 6*s)
		r.Backlog = 8
		if got := describeTimes(changed(r, change)); !strings.HasPrefix(want, got) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestListIsSortedByDurationFirstTokenOrDelay(t *testing.T) {
	const s = time.Second
	own, peer := New(time.Time{}, nil), New(time.Time{}, nil)
	own.Add(changed(stream("long", 0, s/10, 60*s), func(r *observe.Record) { r.Usual.Writing = 60 * s }))
	own.Add(stream("crawls", 0, s, 30*s))
	own.Add(answered("unstreamed", 0, 2*s))
	peer.Add(stream("waits", 4*s, s/10, 6*s))
	for query, want := range map[string]string{
		"order=slowest": "long crawls waits unstreamed", "order=first_token": "waits crawls long unstreamed", "order=delay": "crawls waits unstreamed long",
		"order=first_token&limit=1&node=gw-1": "crawls",
	} {
		q := parse(t, query)
		list := own.Find(q, "gw-1", noon)
		list.AddPeers(q, map[string][]byte{"gw-2": peer.Report(q.Encode(), "gw-2", noon)})
		if got := ids(list); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
}

func TestFiltersChooseRequests(t *testing.T) {
	l := New(time.Time{}, nil)
	l.KeepUsers(true)
	l.Add(changed(answered("a", 1, 9*time.Second), func(r *observe.Record) {
		r.Tenant, r.User, r.Queued, r.Sent = "acme", "ann", 8*time.Second, 8*time.Second
	}))
	l.Add(changed(answered("c", 3, time.Second), func(r *observe.Record) {
		r.Status, r.Code, r.Retried = 502, "no_engine", &observe.FailedAttempt{Backend: "gpu-2"}
	}))
	l.Add(changed(answered("b", 2, 5*time.Second), func(r *observe.Record) { r.Model, r.Alias, r.Account.Evicted = "large", "best", 900 }))
	l.Add(changed(answered("d", 4, 0), func(r *observe.Record) { r.Abandoned = true }))
	l.Add(&observe.Record{ID: "health", Status: 200, Began: noon})
	for query, want := range map[string]string{
		"": "d c b a", "limit=1": "d", "order=slowest&limit=1": "a", "id=b": "b", "model=large": "b", "model=best": "b", "model=larg": "",
		"tenant=acme": "a", "user=ann": "a", "node=gw-1&status=502": "c", "node=gw-2": "", "backend=gpu-2": "c",
		"search=ARGE": "b", "search=no_eng": "c", "search=u-2": "c", "search=nn": "a", "search=cmea": "",
		"result=unanswered": "d c", "result=failed": "c", "main_delay=queue": "a", "miss_cause=evicted": "b", "min_duration=5s": "b a",
		"since=57s": "d c", "until=2030-01-31T12:00:03Z": "b a", "tenant=acme&model=large": "",
	} {
		if got := ids(find(t, l, query)); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
}

func TestInvalidParameterIsReported(t *testing.T) {
	for name, value := range map[string]string{
		"limit": "1001", "status": "ok", "since": "yesterday", "min_duration": "long", "tennant": "acme", "main_delay": "slow", "id": strings.Repeat("x", 513),
	} {
		if _, fault := ParseQuery(url.Values{name: {value}}, noon); fault == nil || fault.Parameter != name || !strings.HasPrefix(fault.Err.Error(), "expected ") {
			t.Errorf("%s=%.20s: %v", name, value, fault)
		}
	}
}

func TestSinceTakesDays(t *testing.T) {
	if q, fault := ParseQuery(url.Values{"since": {"1d"}}, noon); fault != nil || noon.Sub(q.since) != 24*time.Hour {
		t.Errorf("got %+v and %v", q, fault)
	}
}

func TestUsersAreKeptAndShownOnlyOnDemand(t *testing.T) {
	l := New(time.Time{}, nil)
	l.Add(changed(answered("before", 1, 0), func(r *observe.Record) { r.User = "ann" }))
	l.KeepUsers(true)
	l.Add(changed(answered("while", 2, 0), func(r *observe.Record) { r.User = "ann" }))
	if list := find(t, l, "search=ann"); ids(list) != "while" || list.Requests[0].User != "ann" {
		t.Errorf("with users: %+v", list)
	}
	l.KeepUsers(false)
	if got := ids(find(t, l, "search=ann")) + ids(find(t, l, "user=ann")) + find(t, l, "").Requests[0].User; got != "" {
		t.Errorf("without users: %q", got)
	}
}

func TestSlowAndFailedRequestsOutlastTheOthers(t *testing.T) {
	l := New(time.Time{}, nil)
	waited := func(id string, wait time.Duration) *observe.Record {
		return changed(answered(id, 0, wait+time.Second), func(r *observe.Record) { r.Queued, r.Sent = wait, wait })
	}
	addRounds := func(n int, records ...*observe.Record) {
		for i := range n * keptRecent {
			l.Add(records[i%len(records)])
		}
	}
	l.Add(waited("waited", 20*time.Second))
	l.Add(changed(answered("failed", 0, 0), func(r *observe.Record) { r.Status = 502 }))
	l.Add(answered("fast", 0, time.Millisecond))
	for range keptRecent - 1 {
		l.Add(answered("other", 0, 0))
	}
	if got := ids(find(t, l, "id=fast")); got != "fast" {
		t.Errorf("the 10,000th request from the end is %q", got)
	}
	// Long answers and wrong keys fill both archives many times over.
	flood := []*observe.Record{changed(answered("long", 0, 30*time.Second), func(r *observe.Record) { r.OutputTokens = 1500 }), {ID: "stranger", Status: 401}}
	addRounds(2, flood...)
	if got := ids(find(t, l, "id=waited")) + ids(find(t, l, "id=failed")) + ids(find(t, l, "id=fast")); got != "waitedfailed" {
		t.Errorf("after 30,000 requests the log has %q", got)
	}
	addRounds(8, flood...)
	if list := find(t, l, "search=ed"); list.Matched != 0 || find(t, l, "").Matched != keptRecent+2*keptLonger {
		t.Errorf("after 110,000 requests the log has %q, and %d in all", ids(list), find(t, l, "").Matched)
	}
}

// worstRequest returns a record in which every string is a maximum-length slice of a large body,
// with more failed attempts than a log keeps.
func worstRequest(i int) *observe.Record {
	text := strings.Repeat("\x01", 2000) + fmt.Sprint(i)
	r := answered(text, i, time.Minute)
	r.Trace, r.Model, r.Alias, r.Tenant, r.User = text, text, text, text, text
	r.Status = []int{200, 502}[i%2]
	for range 2 * keptAttempts {
		r.Retried = &observe.FailedAttempt{Backend: "gpu-1", Previous: r.Retried}
	}
	return r
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestLogStaysUnder12MiBWhateverClientsSend(t *testing.T) {
	before := liveHeap()
	l := New(time.Time{}, nil)
	l.KeepUsers(true)
	for i := range 2 * keptRecent {
		l.Add(worstRequest(i))
	}
	size := float64(liveHeap()-before) / (1 << 20)
	t.Logf("%.1f MiB", size)
	if kept := find(t, l, "limit=1").Matched; size > 12 || kept != keptRecent+2*keptLonger {
		t.Errorf("%d requests take %.1f MiB", kept, size)
	}

	// The peer's report of such requests is truncated, so the merged list must be truncated too.
	// Otherwise it would have gaps.
	q := parse(t, "limit=1000")
	report := l.Report(q.Encode(), "gw-2", noon)
	var own Log
	own.Add(answered("earlier", -1, 0))
	list := own.Find(q, "gw-1", noon)
	list.AddPeers(q, map[string][]byte{"gw-2": report})
	if n := len(list.Requests); len(report) > maxReportBytes || n < 100 || list.Requests[n-1].Node != "gw-2" {
		t.Errorf("the report has %d bytes, and the list %d requests", len(report), n)
	}
}

func TestLongNameIsTruncatedAtARuneBoundaryAndStillFound(t *testing.T) {
	l := New(time.Time{}, nil)
	name := strings.Repeat("大", 100)
	l.Add(changed(answered("a", 0, 0), func(r *observe.Record) { r.Model = name }))
	list := find(t, l, "model="+name)
	if len(list.Requests) != 1 || len(list.Requests[0].Model) != 126 || !utf8.ValidString(list.Requests[0].Model) {
		t.Errorf("found %+v", list.Requests)
	}
}

func TestPeersAreMergedAndSilentOnesListed(t *testing.T) {
	own, peer := New(time.Time{}, nil), New(time.Time{}, nil)
	for i := range 10 {
		[]*Log{own, peer}[i%2].Add(answered(fmt.Sprint(i), i, time.Second+1))
	}
	own.Add(answered("old", -3600, time.Hour/2))
	own.Add(&observe.Record{ID: "typo", Model: "unknown", Status: 404, Began: noon})
	q := parse(t, "limit=3")
	list := own.Find(q, "gw-1", noon)
	list.AddPeers(q, map[string][]byte{"gw-2": peer.Report(q.Encode(), "gw-2", noon), "silent": nil, "empty": []byte(`{}`)})
	if got := ids(list); got != "9 8 7" || list.Requests[0].Node != "gw-2" {
		t.Errorf("the list has %q, the first from %s", got, list.Requests[0].Node)
	}
	list.Requests = nil
	const want = `{"requests":null,"matched":12,"unfinished":0,"complete_since":"0001-01-01T00:00:00Z","delays":[{"model":"m","requests":10,"timeline":[{"stage":"engine","ms":10000}]}],` +
		`"nodes":2,"missing_nodes":["empty","silent"]}`
	if got, _ := json.Marshal(list); string(got) != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

func TestSearchDuringTrafficSeesNoRequestTwice(t *testing.T) {
	l := New(time.Time{}, nil)
	add := func(from int) {
		for i := range keptRecent {
			l.Add(answered("id", from+i, time.Minute))
		}
	}
	add(0)
	visits := map[uint64]int{}
	l.each(func(e *entry) {
		if visits[e.number]++; visits[e.number] > 1 {
			t.Errorf("request %d was visited twice", e.number)
		}
		if len(visits) == pageSize && visits[e.number] == 1 { // the visited page moves to the archive
			l.mu.Unlock()
			add(keptRecent)
			l.mu.Lock()
		}
	})
	if len(visits) != keptLonger {
		t.Errorf("%d requests were visited, want those that are left of the first %d", len(visits), keptRecent)
	}
}

func fullLog(r *observe.Record) *Log {
	l := New(time.Time{}, nil)
	for range keptRecent + 2*keptLonger {
		l.Add(r)
	}
	return l
}

func TestAddToAFullLogAllocatesNothing(t *testing.T) {
	r := answered("id", 0, time.Minute)
	l := fullLog(r)
	if n := testing.AllocsPerRun(1, func() {
		for range 1000 {
			l.Add(r)
		}
	}); n != 0 {
		t.Errorf("%v allocations for 1,000 requests", n)
	}
}

func BenchmarkAdd(b *testing.B) {
	r := answered(strings.Repeat("f", 32), 0, time.Minute)
	l := fullLog(r)
	b.ReportAllocs()
	for b.Loop() {
		l.Add(r)
	}
}

func BenchmarkFind(b *testing.B) {
	l, q := fullLog(answered(strings.Repeat("f", 32), 0, time.Minute)), parse(b, "")
	b.ReportAllocs()
	for b.Loop() {
		l.Find(q, "gw-1", noon)
	}
}

func TestUnfinishedRequestsAreListedOnlyWhenAskedFor(t *testing.T) {
	waiting := observe.Unfinished{Stage: observe.StageQueued, Record: observe.Record{ID: "waits", Model: "m", Duration: time.Minute, Queued: time.Minute}}
	own, peer := New(time.Time{}, nil), New(time.Time{}, func() []observe.Unfinished { return []observe.Unfinished{waiting} })
	for query, want := range map[string][2]int{
		"": {0, 1}, "model=m": {0, 1}, "model=other": {0, 0}, "result=unanswered": {0, 0}, "stage=held": {0, 0},
		"id=waits": {1, 0}, "search=wai": {1, 0}, "result=unfinished": {1, 0}, "stage=queued": {1, 0},
	} {
		parameters, _ := url.ParseQuery(query)
		q, _ := ParseQuery(parameters, time.Now())
		list := own.Find(q, "a", time.Now())
		list.AddPeers(q, map[string][]byte{"b": peer.Report(q.Encode(), "b", time.Now())})
		if got := [2]int{len(list.Requests), list.Unfinished}; got != want || len(list.Delays) > 0 {
			t.Errorf("%q: %v listed and left out, want %v", query, got, want)
		}
		for _, r := range list.Requests {
			if r.Result != "unfinished" || r.Stage != "queued" || r.Duration != 60_000 || r.MainDelay != "queue" {
				t.Errorf("%+v", r)
			}
		}
	}
}

func TestListIsCompleteOnlySinceItsOldestRequest(t *testing.T) {
	started := time.Unix(1_800_000_000, 0)
	l := New(started, nil)
	for i := range keptRecent + 100 {
		l.Add(&observe.Record{Model: "m", Began: started.Add(time.Duration(i) * time.Second)})
		want := started.Add(time.Duration(max(i+1-keptRecent, 0)) * time.Second)
		if got := l.completeSince(); !got.Equal(want) {
			t.Fatalf("after %d requests since %v, want %v", i+1, got, want)
		}
	}
}

func TestLastUsesAreBoundedAndFitAReport(t *testing.T) {
	l := New(time.Time{}, nil)
	for i := range 2 * maxUsedKeys {
		l.Add(&observe.Record{Key: fmt.Sprintf("%08x", i), Began: time.Unix(1_800_000_000+int64(i), 0)})
		if i == maxUsedKeys-1 && len(l.Report([]byte(KeyUsesQuery), "a", time.Now())) > maxReportBytes {
			t.Error("the report is too long")
		}
	}
	if last := l.KeyUses().Last; len(last) > maxUsedKeys || last[fmt.Sprintf("%08x", 3*maxUsedKeys/2)].IsZero() {
		t.Errorf("%d keys are known", len(last))
	}
}

package proxy

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/queue"
)

var schemes = []string{"http", "https", "h2"}

// virtualEngine is a testEngine whose other routes a test can replace too.
type virtualEngine struct {
	*testEngine
	routes   sync.Map // path to http.HandlerFunc
	frozen   atomic.Bool
	open     atomic.Int64 // connections
	listener net.Listener
}

func (e *virtualEngine) route(path string, f http.HandlerFunc) { e.routes.Store(path, f) }

func (e *virtualEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	own, replaced := e.routes.Load(r.URL.Path)
	switch {
	case e.frozen.Load():
		staysSilent(w, r)
	case replaced:
		own.(http.HandlerFunc)(w, r)
	default:
		e.testEngine.ServeHTTP(w, r)
	}
}

func staysSilent(_ http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

// delayed answers after a time.
func delayed(d time.Duration, then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(d)
		then(w, r)
	}
}

func withQueue(maxActive int) rigOption {
	return with(func(c *rigConfig) {
		c.MaxActive = maxActive
		c.Queue = queue.New(queue.Config{MaxWait: 10 * time.Minute}, nil)
	})
}

// inVirtualTime runs a test with a fake clock, which jumps ahead whenever all goroutines wait.
func inVirtualTime(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	simtest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(24 * time.Hour) }) // for handlers that still sleep
		test(t)
	})
}

// inVirtualFleet runs a subtest in virtual time, with a gateway that has no engines yet. The
// gateway has the product's default timings and log level.
func inVirtualFleet(t *testing.T, name string, test func(f *rig), options ...rigOption) {
	t.Run(name, func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T) {
			f := newRig(t, 0, append([]rigOption{withProductDefaults}, options...)...)
			defer f.closeNetwork()
			test(f)
			f.atRest()
		})
	})
}

func withProductDefaults(c *rigConfig, _ *router.Config, pc *poolConfig) {
	c.logLevel.Set(slog.LevelInfo)
	pc.HealthInterval, pc.SlowStart = 0, 0
}

// openNetwork puts the rig on an in-memory network, which virtual time needs.
func (f *rig) openNetwork() {
	synctest.Wait() // panics in real time
	f.network, f.scheme = simtest.NewNetwork(1), "http"
	f.http = &http.Client{Timeout: time.Hour, Transport: &http.Transport{DialContext: f.dialFrom("client"), DisableKeepAlives: true}}
	f.Cleanup(f.closeNetwork)
}

func (f *rig) dialFrom(host string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		return f.network.Host(host).Dial(ctx, address)
	}
}

func (f *rig) listen(host string) net.Listener {
	l, err := f.network.Host(host).Listen(80)
	f.must(err)
	return l
}

func (f *rig) serve(l net.Listener, s *http.Server) {
	s.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	f.servers = append(f.servers, s)
	go s.Serve(l)
}

func (f *rig) closeNetwork() {
	f.pool.Close()
	f.network.Close()
	for _, s := range f.servers {
		s.Close()
	}
}

// start serves an engine of the model m that the gateway does not know yet.
func (f *rig) start(id string, answer http.HandlerFunc) *virtualEngine {
	e := &virtualEngine{testEngine: &testEngine{id: id, model: "m"}, listener: f.listen(id)}
	e.answer(answer)
	if f.scheme != "http" {
		secure := certified(f.T)
		if f.scheme == "https" {
			secure.NextProtos = nil
		}
		e.listener = tls.NewListener(e.listener, secure)
	}
	f.serve(e.listener, &http.Server{Handler: e, ConnState: func(_ net.Conn, s http.ConnState) {
		e.open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[s])
	}})
	return e
}

// register adds a started engine to the pool, and waits for its first check.
func (f *rig) register(c backend.Config) {
	c.URL = "http://" + c.ID
	if f.scheme != "http" {
		c.URL, c.InsecureSkipVerify = "https://"+c.ID+":80", true
	}
	f.must(f.pool.Add(c))
	synctest.Wait()
}

func (f *rig) add(id string, answer http.HandlerFunc) *virtualEngine {
	e := f.start(id, answer)
	f.register(backend.Config{ID: id})
	return e
}

// addListing is add for an engine with these model cards.
func (f *rig) addListing(id, cards string, answer http.HandlerFunc) *virtualEngine {
	e := f.start(id, answer)
	e.route("/v1/models", answers(200, "application/json", `{"data":[`+cards+`]}`))
	f.register(backend.Config{ID: id})
	return e
}

// reply is the response that a client received. text omits the keep-alives.
type reply struct {
	status        int
	backend, text string
	header        http.Header
	err           error
	took          time.Duration
}

func (r reply) String() string {
	return fmt.Sprintf("status %d from %q after %v, error %v: %.400q", r.status, r.backend, r.took, r.err, r.text)
}

// has reports whether the reply has that status and all the words.
func (r reply) has(status int, words ...string) bool {
	for _, word := range words {
		if !strings.Contains(r.text, word) {
			return false
		}
	}
	return r.status == status
}

func (f *rig) request(method, url, body string, header ...string) reply {
	req, _ := http.NewRequest(method, url, strings.NewReader(body))
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	began := time.Now()
	resp, err := f.http.Do(req)
	if err != nil {
		return reply{err: err}
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return reply{
		status: resp.StatusCode, backend: resp.Header.Get("X-Kvca-Backend"), header: resp.Header, err: err, took: time.Since(began),
		text: simtest.WithoutKeepalives(string(text)),
	}
}

// begin sends a request in the background, and returns when all goroutines are blocked.
func (f *rig) begin(path, body string, header ...string) <-chan reply {
	done := make(chan reply, 1)
	go func() { done <- f.request(http.MethodPost, "http://gateway"+path, body, header...) }()
	synctest.Wait()
	return done
}

func (f *rig) ask(path, body string, header ...string) reply {
	defer synctest.Wait()
	return <-f.begin(path, body, header...)
}

// want fails the test unless the reply has that status and all the words.
func (f *rig) want(r reply, status int, words ...string) {
	f.Helper()
	if !r.has(status, words...) {
		f.Errorf("got %v, want status %d with %q", r, status, words)
	}
}

// flood sends n requests, gap apart, and counts the replies that do not contain word.
func (f *rig) flood(n int, gap time.Duration, word string, request func(i int) <-chan reply) (failed int) {
	var pending []<-chan reply
	for i := range n {
		pending = append(pending, request(i))
		time.Sleep(gap)
	}
	for _, done := range pending {
		if !(<-done).has(200, word) {
			failed++
		}
	}
	return failed
}

func (f *rig) breakerOpened() bool {
	return strings.Contains(f.log.String(), "breaker opened")
}

// streamAPI has the parts of one API's stream. failure is a format string that takes a status, a
// type and a message.
type streamAPI struct {
	path, request, contentType      string
	opening, token, ending, failure string
}

const eventStream = "text/event-stream"

var streamAPIs = map[string]streamAPI{
	"chat": {
		chatPath, `"messages":[{"role":"user","content":%q}]`, eventStream,
		"", chunk, lastOnes, `data: {"error":{"code":%d,"type":%q,"message":%q}}` + "\n\ndata: [DONE]\n\n",
	},
	"messages": {
		"/v1/messages", `"messages":[{"role":"user","content":%q}]`, eventStream,
		"event: message_start\ndata: {}\n\n", "event: content_block_delta\ndata: {\"index\":0}\n\n", "event: message_stop\ndata: {\"type\":\"message_stop\"}\n\n",
		"event: error\n" + `data: {"type":"error","error":{"type":%[2]q,"message":%[3]q}}` + "\n\n",
	},
	"responses": {
		"/v1/responses", `"input":%q`, eventStream,
		opening("resp_1"), delta, completed, "event: response.failed\n" + `data: {"response":{"error":{"code":%[2]q,"message":%[3]q}}}` + "\n\n",
	},
	"ollama": {
		"/api/generate", `"prompt":%q`, "application/x-ndjson",
		"", `{"response":"x","done":false}` + "\n", `{"response":"","done":true}` + "\n", `{"error":"%[2]s: %[3]s"}` + "\n",
	},
}

func (a streamAPI) body(prompt string) string {
	return fmt.Sprintf(`{"model":"m","stream":true,`+a.request+"}", prompt)
}

func (a streamAPI) whole() string { return a.opening + a.token + a.ending }

// sends streams a text line by line, a millisecond apart, and then calls then, if that is not nil.
func (a streamAPI) sends(text string, then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		answers(200, a.contentType, "")(w, r)
		for line := range strings.Lines(text) {
			time.Sleep(time.Millisecond)
			io.WriteString(w, line)
			w.(http.Flusher).Flush()
		}
		if then != nil {
			then(w, r)
		}
	}
}

// diagnosed is a rig whose node logs its findings (the problems that kvca status reports), and
// whose status is read every two seconds.
type diagnosed struct {
	*rig
	admin   http.Handler
	ctx     context.Context
	clients sync.WaitGroup
	seeds   atomic.Int64
}

func inDiagnosedFleet(t *testing.T, name string, test func(*diagnosed), options ...rigOption) {
	inVirtualFleet(t, name, func(f *rig) {
		ctx, cancel := context.WithCancel(f.Context())
		d := &diagnosed{rig: f, ctx: ctx, admin: f.admin.Config.Handler}
		d.clients.Go(func() { f.proxy.Diagnose(ctx, f.blocks, nil) })
		defer d.clients.Wait()
		defer cancel()
		test(d)
	}, options...)
}

func (d *diagnosed) get(path string) string {
	w := httptest.NewRecorder()
	d.admin.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Body.String()
}

func (d *diagnosed) status() (s clusterstatus.Status) {
	d.must(json.Unmarshal([]byte(d.get("/cluster/status")), &s))
	return s
}

// wantOnly waits up to a minute for exactly one finding with these words, and checks that it
// appears in the status, the metric and the log.
func (d *diagnosed) wantOnly(kind, where string, words ...string) {
	d.Helper()
	var found []finding.Finding
	for end := time.Now().Add(time.Minute); len(found) == 0 && time.Now().Before(end); time.Sleep(2 * time.Second) {
		found = d.status().Findings
	}
	time.Sleep(diagnoseEvery)
	if found = d.status().Findings; len(found) != 1 || found[0].Kind != kind || found[0].Backend+found[0].Model != where {
		d.Fatalf("want %s at %q, got %+v\n%s", kind, where, found, d.get("/cluster/status"))
	}
	f := found[0]
	d.Logf("%+v", f)
	for _, word := range append(words, where) {
		if !strings.Contains(f.Problem+f.Cost+f.Advice, word) || f.Cost == "" || f.Advice == "" {
			d.Errorf("want %q, a cost and advice in %+v", word, f)
		}
	}
	if metric := fmt.Sprintf("kvca_findings{kind=%q} 1", kind); !strings.Contains(d.get("/metrics"), metric) {
		d.Errorf("the metrics lack %s", metric)
	}
	if lines := strings.Count(d.log.String(), "level=WARN msg=finding kind="+kind); lines != 1 {
		d.Errorf("%d lines about the finding, want 1:\n%s", lines, d.log)
	}
}

// wantNone checks that the status shows no finding for the given time.
func (d *diagnosed) wantNone(watch time.Duration) {
	d.Helper()
	for end := time.Now().Add(watch); time.Now().Before(end); time.Sleep(2 * time.Second) {
		if s := d.status(); s.Findings == nil || len(s.Findings) > 0 {
			d.Fatalf("want an empty list, got %+v", s.Findings)
		}
	}
}

// addSimulated adds a simulated engine. wrap may be nil.
func (d *diagnosed) addSimulated(c backend.Config, s engine.ServerConfig, wrap func(http.Handler) http.HandlerFunc) {
	s.Model = "m"
	e := engine.NewServer(s)
	e.Start(d.Context())
	d.Cleanup(e.Close)
	var handler http.Handler = e
	if wrap != nil {
		handler = wrap(e)
	}
	d.serve(d.listen(c.ID), &http.Server{Handler: handler})
	d.register(c)
}

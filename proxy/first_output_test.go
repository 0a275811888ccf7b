package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/request/answer"
)

const (
	respond   = `{"model":"m","input":"hi","stream":true}`
	delta     = "event: response.output_text.delta\ndata: {\"type\":\"response.output_text.delta\",\"delta\":\"x\"}\n\n"
	completed = "event: response.completed\ndata: {\"type\":\"response.completed\",\"response\":{\"usage\":{\"input_tokens\":700,\"input_tokens_details\":{\"cached_tokens\":512},\"output_tokens\":2}}}\n\n"
)

// opening is what engines send before they have computed anything.
func opening(id string) string {
	return fmt.Sprintf("event: response.created\ndata: {\"response\":{\"id\":%q},\"type\":\"response.created\"}\n\n"+
		"event: response.in_progress\ndata: {\"response\":{\"id\":%q},\"type\":\"response.in_progress\"}\n\n", id, id)
}

// An engine may say that it has begun, and be lost before it has computed anything.
func TestAStreamWithoutOutputMovesOnAndTheClientSeesOneID(t *testing.T) {
	for name, c := range map[string]struct{ path, body, lost, whole string }{
		"responses": {"/v1/responses", respond, opening("resp_lost"), opening("resp_kept") + delta + completed},
		"events without names": {
			"/v1/responses", respond, `data: {"response":{"id":"resp_lost"},"type":"response.created"}` + "\n\n",
			`data: {"type": "response.created"}` + "\n\n" + `data: {"type":"response.output_text.delta"}` + "\n\n" + completed,
		},
		"half an event": {"/v1/chat/completions", streamed(chat("hi")), chunk[:30], chunk + lastOnes},
		"a comment":     {"/v1/chat/completions", streamed(chat("hi")), ": wait\n\n", ": ready\r\n\r\n" + chunk + lastOnes},
		"a ping": {
			"/v1/messages", `{"model":"m","max_tokens":9,"stream":true,"messages":[{"role":"user","content":"hi"}]}`,
			"event: ping\ndata: {\"type\":\"ping\"}\n\n", "event: message_start\ndata: {}\n\nevent: message_stop\ndata: {}\n\n",
		},
	} {
		for _, end := range []string{"cut", "closed"} {
			t.Run(name+", "+end, func(t *testing.T) {
				g := newRig(t, 2)
				lost := make(chan string, 2)
				for _, e := range g.engines {
					e.answer(func(w http.ResponseWriter, r *http.Request) {
						io.Copy(io.Discard, r.Body)
						select {
						case lost <- e.id: // the first one
						default:
						}
						if len(lost) == 1 && e.served.Load() == 1 && g.engines[0].served.Load()+g.engines[1].served.Load() == 1 {
							breakOff(w, c.lost, end == "cut")
							return
						}
						sse([]string{c.whole}, nil)(w, r)
					})
				}
				if got := g.expect(200, c.path, c.body); got != c.whole {
					t.Errorf("the client got %q", got)
				}
				if n := g.engines[0].served.Load() + g.engines[1].served.Load(); n != 2 {
					t.Errorf("%d attempts", n)
				}
			})
		}
	}
}

// breakOff begins a stream and ends the connection: in the middle of a chunk, or so that
// HTTP takes it for the end of the answer.
func breakOff(w http.ResponseWriter, text string, cut bool) {
	conn, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	if cut {
		fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(text), text)
		return
	}
	fmt.Fprintf(conn, "HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\n%s", text)
}

func TestNothingIsLearnedBeforeTheFirstOutput(t *testing.T) {
	g := newRig(t, 1)
	opened, goOn := make(chan struct{}), make(chan struct{})
	g.engines[0].answer(sse([]string{opening("resp_1")}, func(w http.ResponseWriter, r *http.Request) {
		close(opened)
		simtest.Receive(t, goOn)
		io.WriteString(w, delta+completed)
	}))
	done := make(chan string)
	go func() {
		done <- read(t, g.post("/v1/responses", `{"model":"m","stream":true,"input":"`+long(1, 1500)+`"}`))
	}()
	simtest.Receive(t, opened)
	if load, n := g.ledger.Load(g.facts("e0").Number), g.blocks.Stats().Locations; load.Novel == 0 || n != 0 {
		t.Errorf("before any output: load %+v, %d locations", load, n)
	}
	close(goOn)
	if got := simtest.Receive(t, done); got != opening("resp_1")+delta+completed {
		t.Errorf("the client got %q", got)
	}
	if n := g.blocks.Stats().Locations; n == 0 {
		t.Error("nothing was learned from the output")
	}
}

// A client needs the id of a response that is made in the background, to ask for it again.
func TestTheOpeningOfABackgroundResponseIsPassedOnAtOnce(t *testing.T) {
	g := newRig(t, 1)
	seen := make(chan struct{})
	g.engines[0].answer(sse([]string{opening("resp_1")}, func(w http.ResponseWriter, r *http.Request) {
		simtest.Receive(t, seen)
		io.WriteString(w, delta+completed)
	}))
	resp := g.post("/v1/responses", strings.Replace(respond, "{", `{"background": true,`, 1))
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	if line, err := lines.ReadString('\n'); err != nil || !strings.Contains(line, "response.created") {
		t.Fatalf("%q, %v", line, err)
	}
	if n := g.blocks.Stats().Locations; n != 0 {
		t.Errorf("%d locations before any output", n)
	}
	close(seen)
	if _, err := io.ReadAll(lines); err != nil {
		t.Error(err)
	}
}

func TestWhatIsHeldBackIsBounded(t *testing.T) {
	g := newRig(t, 1)
	seen := make(chan struct{})
	g.engines[0].answer(sse([]string{strings.Replace(opening("resp_1"), `"}`, `","instructions":"`+strings.Repeat("x", answer.MaxHeldBytes)+`"}`, 1)}, func(w http.ResponseWriter, r *http.Request) {
		simtest.Receive(t, seen)
		io.WriteString(w, delta+completed)
	}))
	resp := g.post("/v1/responses", respond)
	defer resp.Body.Close()
	if _, err := io.ReadFull(resp.Body, make([]byte, answer.MaxHeldBytes)); err != nil {
		t.Fatal(err)
	}
	close(seen)
	if rest, err := io.ReadAll(resp.Body); err != nil || !strings.HasSuffix(string(rest), completed) {
		t.Error(err)
	}
}

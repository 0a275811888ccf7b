package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"strconv"
	"strings"

	"golang.org/x/net/websocket"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
)

// client has one conversation after another at a site.
type client struct {
	site   *site
	size   int
	chance *rand.Rand
	turn   int
	prompt []byte // the items so far
	// isSecondTenant sends the next request with team-1's key, and with recomputeHeader.
	isSecondTenant bool
}

// conversationTurns makes a quarter of the prompts new.
const conversationTurns = 4

// api is a kind of request, whose prompt is a list or a text that grows by items.
type api struct {
	path, head, tail string
	// item makes about n bytes of the prompt, which end with what separates it from the next.
	item func(r *rand.Rand, n int) string
	// streamEnd and wholeEnd are in a complete answer.
	streamEnd, wholeEnd string
}

func quotedText(r *rand.Rand, n int) string { return strconv.Quote(load.Text(r, n)) }

func questionAndAnswer(r *rand.Rand, n int) string {
	return `{"role":"user","content":` + quotedText(r, n/3) + `},{"role":"assistant","content":` + quotedText(r, n*2/3) + `},`
}

func toolUse(r *rand.Rand, n int) string {
	return fmt.Sprintf(`{"role":"assistant","content":%s,"tool_calls":[{"id":"%x","type":"function","function":{"name":"read","arguments":"{\"line\":%d}"}}]},`+
		`{"role":"tool","tool_call_id":"%[2]x","content":%[4]s},`, quotedText(r, n/8), r.Uint64(), r.IntN(999), quotedText(r, n*3/4))
}

func tokenIDs(r *rand.Rand, n int) string {
	var ids []byte
	for len(ids) < n {
		ids = append(strconv.AppendInt(ids, r.Int64N(150_000), 10), ',')
	}
	return string(ids)
}

const (
	lastQuestion = `{"role":"user","content":"And then?"}]`
	readTool     = `"tools":[{"type":"function","function":{"name":"read","description":"Reads a line.",` +
		`"parameters":{"type":"object","properties":{"line":{"type":"integer"}}}}}],"tool_choice":"none",`
)

var (
	chatAPI       = api{"/v1/chat/completions", `"messages":[`, lastQuestion, questionAndAnswer, "[DONE]", `"finish_reason"`}
	agentAPI      = api{chatAPI.path, readTool + `"messages":[`, lastQuestion, toolUse, "[DONE]", ""}
	messagesAPI   = api{"/v1/messages", `"max_tokens":1000,"messages":[`, lastQuestion, questionAndAnswer, "message_stop", ""}
	responsesAPI  = api{"/v1/responses", `"store":false,"input":[`, lastQuestion, questionAndAnswer, "response.completed", ""}
	idsAPI        = api{"/v1/completions", `"prompt":[`, `1]`, tokenIDs, "[DONE]", ""}
	textAPI       = api{idsAPI.path, `"prompt":"`, `"`, func(r *rand.Rand, n int) string { return strings.Trim(quotedText(r, n), `"`) }, "[DONE]", ""}
	embeddingsAPI = api{"/v1/embeddings", `"dimensions":8,"input":"`, `"`, textAPI.item, "", `"embedding"`}
)

// nextBody returns the client's next turn, of about size bytes.
func (c *client) nextBody(a api, size int, stream bool) []byte {
	step := min(size/8, 2000)
	if c.turn%conversationTurns == 0 {
		for c.prompt = c.prompt[:0]; len(c.prompt) < size-3*step; {
			c.prompt = append(c.prompt, a.item(c.chance, step)...)
		}
	}
	c.turn++
	c.prompt = append(c.prompt, a.item(c.chance, step)...)
	return fmt.Appendf(nil, `{"model":%q,"stream":%v,%s%s%s}`, cmp.Or(c.site.model, model), stream, a.head, c.prompt, a.tail)
}

// shortAnswer is in tokens.
const shortAnswer = 3

func (a api) streamed(answerTokens int) use {
	return use{answerTokens: answerTokens, do: func(ctx context.Context, c *client) error {
		return c.post(ctx, a.path, c.nextBody(a, c.size, true), cmp.Or(answerTokens, shortAnswer), a.streamEnd)
	}}
}

func (a api) whole() use {
	return use{do: func(ctx context.Context, c *client) error {
		return c.post(ctx, a.path, c.nextBody(a, c.size, false), shortAnswer, a.wholeEnd)
	}}
}

// longAnswer is a small request, whose unstreamed answer has the row's size.
var longAnswer = use{do: func(ctx context.Context, c *client) error {
	return c.post(ctx, chatAPI.path, c.nextBody(chatAPI, small, false), c.size/simulatedTokenBytes, chatAPI.wholeEnd)
}}

const simulatedTokenBytes = 4

// sharedPrompt is a chat whose last turn comes from a second tenant. That tenant's response must show no cached tokens.
var sharedPrompt = use{do: func(ctx context.Context, c *client) error {
	body, want := c.nextBody(chatAPI, c.size, true), chatAPI.streamEnd
	c.isSecondTenant = c.turn%conversationTurns == 0
	if c.isSecondTenant {
		want = `"cache_n":0`
	}
	return c.post(ctx, chatAPI.path, body, shortAnswer, want)
}}

// post sends a request, and checks that its answer has so many tokens and its end.
func (c *client) post(ctx context.Context, path string, body []byte, answerTokens int, end string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.site.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set(engine.AnswerTokensHeader, strconv.Itoa(answerTokens))
	req.Header.Set(engine.TokensPerWriteHeader, "1")
	if name := c.site.header[0]; name != "" {
		req.Header.Set(name, c.site.header[1])
	}
	if c.isSecondTenant {
		req.Header.Set("Authorization", "Bearer "+testbed.TenantKey(1))
		req.Header.Set(recomputeHeader, "1")
	}
	if c.site.manyKeys {
		req.Header.Set("Authorization", "Bearer "+testbed.TenantKey(c.chance.IntN(manyKeys)))
	}
	if c.site.manyUsers {
		req.Header.Set(userHeader, "user-"+strconv.Itoa(c.chance.IntN(manyKeys)))
	}
	return c.site.ask(req, end, answerTokens*simulatedTokenBytes)
}

// ask checks that the answer has the status 200, a text, a least length, and no error event.
func (s *site) ask(req *http.Request, want string, leastBytes int) error {
	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	isRight := resp.StatusCode == http.StatusOK && len(answer) >= leastBytes && bytes.Contains(answer, []byte(want))
	if err == nil && (!isRight || bytes.Contains(answer, []byte(`data: {"error"`))) {
		err = fmt.Errorf("%s: status %d and %d bytes, want 200 and %d with %q: %.200s", req.URL.Path, resp.StatusCode, len(answer), leastBytes, want, answer)
	}
	return err
}

// webSocketEcho opens a socket, and sends one message that the engine sends back.
func webSocketEcho(message func(r *rand.Rand, n int) string) use {
	return use{do: func(ctx context.Context, c *client) error { return c.echo(ctx, message(c.chance, c.size)) }}
}

// usageEvent is the Realtime API's last event of a response, with about n bytes of text.
func usageEvent(r *rand.Rand, n int) string {
	return `{"type":"response.done","response":{"output":[{"content":[{"text":` + quotedText(r, n) + `}]}],"usage":{"input_tokens":1,"output_tokens":1}}}`
}

func (c *client) echo(ctx context.Context, sent string) error {
	config, err := websocket.NewConfig("ws"+strings.TrimPrefix(c.site.url, "http")+realtimePath+"?model="+model, c.site.url)
	if err != nil {
		return err
	}
	socket, err := config.DialContext(ctx)
	if err != nil {
		return err
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	var got string
	if err := errors.Join(websocket.Message.Send(socket, sent), websocket.Message.Receive(socket, &got)); err != nil || got == sent {
		return err
	}
	return fmt.Errorf("the echo of %d bytes differs, and has %d", len(sent), len(got))
}

// The goals of what a person or a scraper asks for now and then. A command includes the start of a process.
const pageGoal, commandGoal = 50, 300

// page reads a page of the admin API, which must have a text.
func page(path, want string) use {
	return use{goal: pageGoal, do: func(ctx context.Context, c *client) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.site.nodes[0].Place.Admin+path, nil)
		if err != nil {
			return err
		}
		return c.site.ask(req, want, 0)
	}}
}

// kvcaCommand runs a command, which must print a text.
func kvcaCommand(line, want string) use {
	return use{goal: commandGoal, do: func(ctx context.Context, c *client) error {
		cmd := exec.CommandContext(ctx, c.site.kvca, c.site.arguments(line)...)
		out, err := cmd.CombinedOutput()
		if err != nil || !bytes.Contains(out, []byte(want)) {
			return errors.Join(fmt.Errorf("kvca %s: want %q in %.300q", line, want, out), err)
		}
		c.site.commandCPU.Add(int64(cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()))
		return nil
	}}
}

// revokeAndRestore alternates between the two commands, so that each use changes the key.
func revokeAndRestore(key string) use {
	commands := [...]use{kvcaCommand("key revoke --admin ADMIN "+key, "Revoked"), kvcaCommand("key restore --admin ADMIN "+key, "Restored")}
	return use{goal: commandGoal, do: func(ctx context.Context, c *client) error {
		command := commands[c.turn%len(commands)]
		c.turn++
		return command.do(ctx, c)
	}}
}

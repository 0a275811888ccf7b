package scaletest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
)

// retryAfter is how long a worker pauses after a failure.
const retryAfter = 2 * time.Second

// load is one kind of client. Its counts are per engine, and its lengths are in tokens.
type load struct {
	Name string
	// Class is the priority class of the load's tenant, or 0 for no tenant. Tenant has more fields
	// for the tenant's entry in the keys file.
	Class  int
	Tenant map[string]any
	// Each of the Workers begins a new conversation when its previous one ends. In addition, Rate
	// conversations begin each second.
	Workers, Rate float64
	// SystemPrompts is the number of distinct system prompts, and SystemTokens their length.
	SystemPrompts, SystemTokens int
	Turns, First, Later, Answer span
	// Pause is the mean time between two turns.
	Pause time.Duration
	// EventTokens is how many tokens an event has. More make a run cheaper.
	EventTokens int
}

// span is an inclusive range.
type span [2]int

func (s span) draw(d *rand.Rand) int { return s[0] + d.IntN(s[1]-s[0]+1) }

// exchange records one request, with times since the clients started. world.mu guards it.
type exchange struct {
	load string
	// first is 0 until the first token arrives, and ended is 0 until the request ends.
	sent, first, ended time.Duration
	tokens             int
	hasFailed          bool
}

// startClients runs a load until the process ends.
func (w *world) startClients(l load, stream uint64) {
	d := rand.New(rand.NewPCG(w.Seed, stream))
	fork := func() *rand.Rand { return rand.New(rand.NewPCG(d.Uint64(), 0)) }
	for range int(l.Workers * float64(w.Engines)) {
		go w.work(l, fork())
	}
	for l.Rate > 0 {
		time.Sleep(time.Duration(d.ExpFloat64() / (l.Rate * float64(w.Engines)) * float64(time.Second)))
		go w.converse(l, fork(), 0)
	}
}

// work runs one worker, which starts in the middle of a conversation. Otherwise all workers would
// be at the same turn, and the load would come in waves.
func (w *world) work(l load, d *rand.Rand) {
	time.Sleep(time.Duration(d.Float64() * float64(w.Ramp)))
	for skipped := d.Float64(); ; skipped = 0 {
		w.converse(l, d, skipped)
	}
}

// converse runs one conversation. It does not send the first turns, whose fraction is skipped, but
// the later prompts still include them.
func (w *world) converse(l load, d *rand.Rand, skipped float64) {
	messages, session := "", ""
	if l.SystemPrompts > 0 {
		messages = message("system", uint64(d.IntN(l.SystemPrompts)), l.SystemTokens) + ","
	}
	turns := l.Turns.draw(d)
	if turns > 1 {
		session = fmt.Sprint("s", d.Uint64())
	}
	question := l.First
	for turn := range turns {
		tokens := l.Answer.draw(d)
		messages += message("user", d.Uint64(), question.draw(d))
		if turn >= int(skipped*float64(turns)) {
			body := fmt.Sprintf(`{"model":%q,"stream":true,"max_tokens":%d,"ignore_eos":true,"messages":[%s]}`, model, tokens, messages)
			for !w.exchange(l, w.newRequest(l, d.Uint64(), body, session), tokens) && l.Workers > 0 {
				time.Sleep(retryAfter)
			}
			time.Sleep(time.Duration(d.ExpFloat64() * float64(l.Pause)))
		}
		messages += "," + message("assistant", d.Uint64(), tokens) + ","
		question = l.Later
	}
}

// message returns a message with the given number of tokens. The same seed gives the same text.
func message(role string, seed uint64, tokens int) string {
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	raw := make([]byte, 2*tokens)
	rand.NewChaCha8(key).Read(raw)
	return `{"role":"` + role + `","content":"` + hex.EncodeToString(raw) + `"}`
}

// newRequest returns a request to a live node, chosen by random. It consumes one random number
// regardless of the number of nodes, so that all runs of a seed have the same conversations.
func (w *world) newRequest(l load, random uint64, body, session string) *http.Request {
	d := rand.New(rand.NewPCG(random, 0))
	g := w.gateways[d.IntN(w.Nodes)]
	for g.isKilled.Load() {
		g = w.gateways[d.IntN(w.Nodes)]
	}
	r := must(http.NewRequest(http.MethodPost, "http://"+g.clients+"/v1/chat/completions", strings.NewReader(body)))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set(engine.TokensPerWriteHeader, fmt.Sprint(l.EventTokens))
	if l.Class > 0 {
		r.Header.Set("Authorization", "Bearer "+nodetest.Key(l.Name))
	}
	if session != "" {
		r.Header.Set("X-Session-Id", session)
	}
	return r
}

// exchange sends a request for the given number of tokens, and reports whether the response was
// complete.
func (w *world) exchange(l load, r *http.Request, tokens int) (isWhole bool) {
	x := &exchange{load: l.Name, sent: w.now(), tokens: tokens}
	w.locked(func() { w.exchanges = append(w.exchanges, x) })
	defer w.locked(func() {
		x.ended = w.now()
		x.hasFailed = !isWhole
	})
	answer, err := w.client.Do(r)
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	hasError, hasOutput := answer.StatusCode != http.StatusOK, false
	for lines := bufio.NewReaderSize(answer.Body, 512); err == nil; {
		var line []byte
		line, err = lines.ReadBytes('\n')
		hasError = hasError || bytes.Contains(line, []byte(`"error":`))
		if !hasOutput && !hasError && bytes.HasPrefix(line, []byte("data:")) {
			hasOutput = true
			w.locked(func() { x.first = w.now() })
		}
	}
	return err == io.EOF && !hasError
}

func (w *world) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

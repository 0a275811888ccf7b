package tokens

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend/bodyfilter"
	"kvca/state/cbr"
)

// trial holds one method's results for the probes.
type trial struct {
	ids     [][]uint32 // by probe, nil if the engine rejected it
	absent  error      // it has no such method
	err     error      // it could not be tried
	skipped string     // the probes that it rejected
	// leftToEngine has the probes that the local method was not asked, since it gets no such chats.
	leftToEngine []int
}

func (t *trial) ok() bool { return t.absent == nil && t.err == nil }

// SelfTest tokenizes a few probes with every method and keeps the methods that agree with the
// reference: the engine's renderer, or else its first working tokenizer. A dropped method that
// agrees is restored. The methods share selfTestTimeout equally.
func (s *Service) SelfTest(ctx context.Context, name string, engines []Engine) Report {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	m := s.model(name)
	var trials [chatMethods]*trial
	reference := chatMethods // the number of methods, which stands for none
	for w := range chatMethods {
		if w == methodLocal && s.cfg.Local(name) == nil || (w == methodLlamaCPP || w == methodTGI) && reference != chatMethods {
			continue // the method is absent, or need not be looked for
		}
		trials[w] = s.runTrial(ctx, w, name, engines)
		if w != methodLocal && trials[w].ok() && (reference == chatMethods || m.isDropped(reference) && !m.isDropped(w)) {
			reference = w
		}
	}
	m.applyTrials(trials, reference, time.Now().Add(retryAbsentAfter))
	return s.Report(name)
}

// runTrial asks one method for all probes.
func (s *Service) runTrial(ctx context.Context, w method, name string, engines []Engine) *trial {
	ctx, cancel := context.WithTimeout(ctx, selfTestTimeout/time.Duration(chatMethods))
	defer cancel()
	t := &trial{ids: make([][]uint32, len(probes))}
	for i := range probes {
		p := &probes[i]
		f := &flight{modelName: name, endpoint: p.endpoint, body: bodyfilter.Text{Data: p.body(name)}, limit: 1 << 16, engines: engines[:min(len(engines), maxEnginesAsked)]}
		if w == methodLocal && inspect(f.endpoint, f.body).needsEngine(f.engines) {
			t.leftToEngine = append(t.leftToEngine, i)
			continue
		}
		got, err := s.callMethod(ctx, w, f)
		switch {
		case err == nil:
			t.ids[i] = got.tokens
		case i == 0 && w != methodLocal && isUnsupported(err, false):
			t.absent = err
			return t
		case i > 0 && isRefusal(err) || w == methodLocal:
			t.skipped += fmt.Sprintf("; not tested: %s (%v)", p.name, err)
		default:
			t.err = fmt.Errorf("probe %s: %w", p.name, err)
			return t
		}
	}
	return t
}

// isRefusal reports whether the engine rejected a probe. Some use status 500, as llama.cpp does for
// tools if it was started without them.
func isRefusal(err error) bool {
	var s *statusError
	return errors.As(err, &s) && s.status <= http.StatusInternalServerError || errors.Is(err, errNoTokens)
}

// compare compares two methods by the probes that both accepted, and returns what is wrong.
// compared is how many there were, with those that are left to the engine.
func (t *trial) compare(reference *trial) (problem string, compared int) {
	for i, want := range reference.ids {
		got := t.ids[i]
		if want != nil && slices.Contains(t.leftToEngine, i) {
			compared++
		}
		if want == nil || got == nil {
			continue
		}
		compared++
		if problem == "" && !slices.Equal(got, want) {
			problem = "probe " + probes[i].name + ": " + firstDifference(got, want)
		}
	}
	return problem, compared
}

// applyTrials updates each method's state from its trial.
func (m *model) applyTrials(trials [chatMethods]*trial, reference method, retry time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for w, t := range trials {
		s := &m.methods[w]
		switch {
		// The probes have missed this method's fault before.
		case t == nil, s.dropped && time.Now().Before(s.miscountsUntil):
		case t.absent != nil:
			s.works, s.absent, s.problem = false, retry, t.absent.Error()
		case t.err != nil:
			s.setProblem(t.err.Error())
		case reference == chatMethods: // a local method, with nothing to compare it with
			s.setProblem("no engine to compare it with" + t.skipped)
		default:
			problem, compared := t.compare(trials[reference])
			_, answered := trials[reference].compare(trials[reference])
			s.applyTrial(method(w), t, problem, compared == 0 || method(w) == methodLocal && compared < answered)
		}
	}
}

// applyTrial drops a method whose tokens differ, as problem describes. short says that too few
// probes were compared: none, or for the local method fewer than the engine accepted. Otherwise the
// method is restored. The local one is then proven, which lets requests use it.
func (s *methodState) applyTrial(w method, t *trial, problem string, short bool) {
	switch {
	case problem != "":
		s.drop(problem)
	case short:
		s.proven = false
		s.setProblem("not comparable" + t.skipped)
	default:
		s.restore()
		s.works, s.proven = true, w == methodLocal
		if t.skipped != "" {
			s.problem = t.skipped[2:]
		} else if len(t.leftToEngine) > 0 {
			s.problem = "the engine tokenizes chats with tools, or with several texts in one message"
		}
	}
}

// setProblem says why a method is not in use, unless it has a more serious problem.
func (s *methodState) setProblem(problem string) {
	if !s.dropped {
		s.problem = problem
	}
}

const (
	// maxMiscounts is the number of wrong counts between two self-tests after which the local
	// method is dropped. One odd request proves little.
	maxMiscounts = 3
	// miscountTime is how long no self-test restores it then.
	miscountTime = time.Hour
)

// ReportMiscount records that an engine has counted a different number of tokens than an exact
// Answer has. isLocal says that the local method is to blame, and that an engine can replace it.
// problem is set by the call that drops the method. Any goroutine may call it.
func (s *Service) ReportMiscount(name string, a *Answer, counted int64) (isLocal bool, problem string) {
	m, now := s.model(name), time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	local := &m.methods[methodLocal]
	if a.foundBy != local || len(m.order(now, false, PreferEngine)) == 0 {
		return false, ""
	}
	if a.epoch != local.epoch.Load() { // it has been dropped since
		return true, ""
	}
	local.miscounts++
	if local.miscounts < maxMiscounts {
		return true, ""
	}
	local.drop(fmt.Sprintf("a request had %d tokens, the engine counted %d", len(a.Prompt.Tokens), counted))
	local.miscountsUntil = now.Add(miscountTime)
	return true, local.problem
}

func (m *model) isDropped(w method) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.methods[w].dropped
}

// firstDifference describes where two lists of tokens first differ.
func firstDifference(got, want []uint32) string {
	n := min(len(got), len(want))
	for i := range n {
		if got[i] != want[i] {
			return fmt.Sprintf("token %d is %d, the engine's %d", i, got[i], want[i])
		}
	}
	return fmt.Sprintf("%d tokens, the engine's %d", len(got), len(want))
}

// probe is a request whose tokens every method should agree on.
type probe struct {
	name     string
	endpoint cbr.Endpoint
	// rest is the body after its model's name.
	rest string
}

// The probes are about what templates and tokenizers get wrong: turns, system messages, the order
// of a tool's fields, arguments of calls, digits, space, text beyond ASCII, and earlier reasoning,
// which an engine may keep by a default that only it knows. Tools are not to be called, since
// engines reject such requests unless they have been told how to read calls.
var probes = []probe{
	{"plain", cbr.Chat, `"messages":[{"role":"user","content":"Hello, world! How are you?"}]`},
	{"system", cbr.Chat, `"messages":[{"role":"system","content":"You are a careful assistant.\nAnswer in one line."},` +
		`{"role":"user","content":"What is 12345 + 67890?  (two spaces,\ttab)"}]`},
	{"turns", cbr.Chat, `"messages":[{"role":"user","content":"Name a colour."},{"role":"assistant","content":"Blue."},` +
		`{"role":"user","content":[{"type":"text","text":"Another one, please."}]}]`},
	{"parts", cbr.Chat, `"messages":[{"role":"user","content":[{"type":"text","text":"Name a colour,"},{"type":"text","text":"please."}]}]`},
	{"reasoning", cbr.Chat, `"messages":[{"role":"user","content":"Is 91 prime?"},{"role":"assistant",` + thought + `,"content":"No."},` +
		`{"role":"user","content":"And 97?"}]`},
	{"tools", cbr.Chat, `"messages":[{"role":"user","content":"Weather in Oslo?"},{"role":"assistant","content":"","tool_calls":[` +
		`{"id":"call_0","type":"function","function":{"name":"weather","arguments":"{\"unit\": \"C\", \"city\": \"Oslo\"}"}}]},` +
		`{"role":"tool","tool_call_id":"call_0","content":"-3"},{"role":"user","content":"And tomorrow?"}],` +
		`"tools":[{"type":"function","function":{"name":"weather","description":"Looks out of the window.","parameters":` +
		`{"type":"object","required":["city"],"properties":{"unit":{"type":"string","enum":["C","F"]},"city":{"type":"string"}}}}}],` +
		`"tool_choice":"none"`},
	{"reasoning before calls", cbr.Chat, `"messages":[{"role":"user","content":"Is 91 prime?"},` + reasonedCall("call_0") + `,` +
		`{"role":"assistant","content":"No."},{"role":"user","content":"Check it again."},` + reasonedCall("call_1") + `]`},
	{"unicode", cbr.Chat, `"messages":[{"role":"user","content":"Gr\u00fc\u00dfe, \u4f60\u597d, \ud83d\udc69\u200d\ud83d\udd2c e\u0301 \u0e44\u0e17\u0e22 \u0627\u0644 <|none|> 1\u00bd \u00a0x"}]`},
	{"completion", cbr.Completions, `"prompt":"The quick brown fox\n\n  jumps over 1234567 lazy dogs.","max_tokens":1`},
}

// thought is a message's reasoning, under both names that engines read.
const thought = `"reasoning":"Try 7 and 13.","reasoning_content":"Try 7 and 13."`

// reasonedCall is a tool call with reasoning, and its result. Templates treat those before the
// user's last message differently from those after it.
func reasonedCall(id string) string {
	return `{"role":"assistant",` + thought + `,"content":"","tool_calls":[{"id":"` + id + `","type":"function",` +
		`"function":{"name":"factor","arguments":"{\"n\": 91}"}}]},{"role":"tool","tool_call_id":"` + id + `","content":"7, 13"}`
}

// body returns the probe's JSON request for a model.
func (p *probe) body(model string) []byte {
	name, _ := json.Marshal(model) // a string: can't fail
	return fmt.Appendf(nil, `{"model":%s,%s}`, name, p.rest)
}

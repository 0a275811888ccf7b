//go:build !race

// Thousands of simulated answers would only be slow under the race detector.

package proxy

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
	"kvca/proxy/status/trial"
)

var (
	trialRuns    = flag.Int("trial-runs", 1, "runs of each version in TestStudyTrialGivesATrueVerdict, each with another seed")
	trialAnswers = flag.Int("trial-answers", 400, "answers of the trial's side in each run of TestStudyTrialGivesATrueVerdict")
	trialPrompt  = flag.Int("trial-prompt", 400, "bytes of each prompt in TestStudyTrialGivesATrueVerdict")
	trialRate    = flag.Float64("trial-rate", 60, "requests a second in TestStudyTrialGivesATrueVerdict")
)

// version describes how the canary engines differ from the others.
type version struct {
	slower     float64 // relative increase of the time per token
	shorter    float64
	failsEvery uint64 // one in this many streams ends with an error event
}

// busyProfile is an engine that is sensitive to load: ten requests raise the time per token by 50
// %.
var busyProfile = func() engine.Profile {
	p := engine.Profile8B
	p.DecodeStep, p.PerSeq = 20*time.Millisecond, time.Millisecond
	return p
}()

// addVersion adds two engines. They count requests together, so that routing does not decide which
// ones fail.
func (d *diagnosed) addVersion(name, group string, v version) {
	p := busyProfile
	p.DecodeStep += time.Duration(v.slower * float64(p.DecodeStep))
	p.PerSeq += time.Duration(v.slower * float64(p.PerSeq))
	var requests atomic.Uint64
	serve := func(e http.Handler) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != chatPath {
				e.ServeHTTP(w, r)
				return
			}
			if v.failsEvery > 0 && requests.Add(1)%v.failsEvery == 0 {
				w.Header().Set("Content-Type", "text/event-stream")
				fmt.Fprint(w, `data: {"choices":[{"delta":{"content":"a"}}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(100 * time.Millisecond)
				fmt.Fprint(w, `data: {"error":{"message":"CUDA error","type":"InternalServerError","code":500}}`+"\n\ndata: [DONE]\n\n")
				return
			}
			var body map[string]any
			d.must(json.NewDecoder(r.Body).Decode(&body))
			body["max_tokens"] = int(body["max_tokens"].(float64)*(1-v.shorter) + 0.5)
			text, _ := json.Marshal(body)
			r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(text)), int64(len(text))
			e.ServeHTTP(w, r)
		}
	}
	for i := range 2 {
		d.addSimulated(backend.Config{ID: fmt.Sprint(name, "-", i), Group: group}, engine.ServerConfig{Profile: p}, serve)
	}
}

// askAtRandom sends requests at random times, with responses of 8 tokens or more, until the canary
// has served the given number of them.
func (d *diagnosed) askAtRandom(seed uint64, answers int) {
	dice := rand.New(rand.NewPCG(seed, 0))
	var tried atomic.Int64
	var clients sync.WaitGroup
	defer clients.Wait()
	for tried.Load() < int64(answers) {
		time.Sleep(time.Duration(dice.ExpFloat64() / *trialRate * float64(time.Second)))
		const form = `{"model":"m","stream":true,"stream_options":{"include_usage":true},"ignore_eos":true,"max_tokens":%d,"messages":[{"role":"user","content":"%d %s"}]}`
		body := fmt.Sprintf(form, 8+int(12*dice.ExpFloat64()), dice.Uint64(), long(1, *trialPrompt))
		clients.Go(func() {
			if r := d.request(http.MethodPost, "http://gateway"+chatPath, body); r.backend >= "new" && r.backend < "old" {
				tried.Add(1)
			}
		})
	}
}

func TestCanaryDetectsAVersionThatOftenFails(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "failing", func(d *diagnosed) {
		d.addVersion("old", "", version{})
		d.addVersion("new", "next", version{failsEvery: 8})
		d.askAtRandom(0, 250)
		s := d.status()
		if !slices.ContainsFunc(s.Findings, func(f finding.Finding) bool { return f.Kind == finding.WorseGroup }) {
			d.Errorf("findings %+v, and comparison %+v", s.Findings, s.Groups[1].Trial.Comparison)
		}
	}, withShare(40))
}

func TestStudyTrialGivesATrueVerdict(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for name, c := range map[string]struct {
		version
		worseIn string
	}{
		"slower":  {version{slower: 0.2}, trial.MeasureTokenTime},
		"failing": {version{failsEvery: 50}, trial.MeasureErrors},
		"shorter": {version{shorter: 0.4}, trial.MeasureLength},
		"equal":   {},
	} {
		for seed := range uint64(*trialRuns) {
			inDiagnosedFleet(t, fmt.Sprint(name, " ", seed), func(d *diagnosed) {
				d.addVersion("old", "", version{})
				d.addVersion("new", "next", c.version)
				d.askAtRandom(seed, *trialAnswers)
				s := d.status()
				rest, next := s.Groups[0].Trial, s.Groups[1].Trial
				d.Logf("loads %.1f and %.1f, %.1f and %.1f ms a token: %+v", *next.Load, *rest.Load, *next.TPOT, *rest.TPOT, next.Comparison)
				for _, m := range next.Comparison.Measures {
					if (m.Verdict == trial.Worse) != (m.Name == c.worseIn) || m.Verdict == trial.Better {
						d.Errorf("got %+v", m)
					}
				}
				if found := slices.ContainsFunc(s.Findings, func(f finding.Finding) bool { return f.Kind == finding.WorseGroup }); found != (c.worseIn != "") {
					d.Errorf("findings %+v", s.Findings)
				}
			}, withShare(10))
		}
	}
}

// One client gets responses of one token, and each of its turns has a different hash. All other
// clients get responses of 20 tokens.
func TestOneLongConversationDoesNotDecideACanary(t *testing.T) {
	var answered atomic.Int64
	answer := func(w http.ResponseWriter, r *http.Request) {
		tokens := 1
		if r.URL.Path == chatPath {
			tokens = 20
		}
		const form = `{"id":"resp_%d","choices":[{"text":"a","finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":%d}}`
		answers(200, "application/json", fmt.Sprintf(form, answered.Add(1), tokens))(w, r)
	}
	const turns, turnBytes = 150, 300
	text := long(1, turns*turnBytes)
	for name, turn := range map[string]func(i int) (path, body string){
		"stored responses": func(i int) (string, string) {
			if i == 0 {
				return "/v1/responses", `{"model":"m","input":"hi"}`
			}
			return "/v1/responses", fmt.Sprintf(`{"model":"m","input":"step %d","previous_response_id":"resp_%d"}`, i, answered.Load())
		},
		"completions that grow": func(i int) (string, string) {
			return "/v1/completions", fmt.Sprintf(`{"model":"m","prompt":%q}`, text[:turnBytes*(i+1)])
		},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			d.addTrial(answer)
			for i := range turns {
				d.want(d.ask(turn(i)), 200)
			}
			for i := range 500 {
				d.want(d.ask(chatPath, chat(fmt.Sprint(i))), 200)
			}
			c := d.status().Groups[1].Trial.Comparison
			if !slices.ContainsFunc(c.Measures, func(m trial.Measure) bool { return m.Name == trial.MeasureLength && m.Verdict == trial.Alike }) {
				d.Errorf("got %+v, want lengths that are alike", c)
			}
		}, withShare(50))
	}
}

func TestComparisonCoversTheTimeSinceTheShareWasSet(t *testing.T) {
	inDiagnosedFleet(t, "a new share", func(d *diagnosed) {
		d.addTrial(chatAnswer)
		ask := func(n int) (answers int64) {
			for range n {
				d.want(d.ask(chatPath, chat(fmt.Sprint(d.seeds.Add(1)))), 200)
			}
			groups := d.status().Groups
			return groups[0].Trial.Answers + groups[1].Trial.Answers
		}
		ask(20)
		time.Sleep(10 * time.Minute)
		d.setShare(50) // an unchanged share, as after any reload
		if got := ask(10); got != 30 {
			d.Errorf("%d answers in ten minutes, want 30", got)
		}
		d.setShare(60)
		if got := ask(10); got != 10 {
			d.Errorf("%d answers since the new share, want 10", got)
		}
		if c := d.status().Groups[1].Trial.Comparison; c.Verdict != trial.Undecided || len(c.Measures) > 0 {
			d.Errorf("a few answers give %+v", c)
		}
	}, withShare(50))
}

func TestCanaryThatMissesItsShareIsReported(t *testing.T) {
	inDiagnosedFleet(t, "one prompt again and again", func(d *diagnosed) {
		d.addTrial(chatAnswer)
		for range trial.MinAttempts {
			d.want(d.ask(chatPath, chat("hi")), 200)
		}
		d.wantOnly(finding.GroupShareMissed, "m", "share of 30%", "--session-header")
		d.must(d.pool.Drain("new")) // a rollback
		d.wantNone(diagnoseEvery)
	}, withShare(30))
}

package plan

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/bench/simtest/longtest"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
)

// growingAgents have eight turns each. Their first prompts have from 2,000 to mostTokens tokens, and each turn adds up to 6,000.
func growingAgents(agents, mostTokens int, pause time.Duration) *trace.Trace {
	random := rand.New(rand.NewPCG(1, 2))
	traffic := new(trace.Trace)
	for agent := range agents {
		s := trace.Session{Start: pause * time.Duration(agent) / time.Duration(agents)}
		tokens := 2000 + random.IntN(mostTokens-2000)
		var names []uint64
		for turn := range 8 {
			output := 100 + random.IntN(200)
			for len(names) < (tokens+output)/trace.UnitTokens {
				names = append(names, scramble(uint64(1+agent<<16+len(names))))
			}
			units := tokens / trace.UnitTokens
			s.Requests = append(s.Requests, trace.Request{
				After: turn - 1, Think: time.Duration((0.5 + random.Float64()) * float64(pause)), FollowUp: turn > 0,
				PromptTokens: tokens, OutputTokens: output, Names: names[:units:units], Answer: names[units:],
			})
			tokens += output + int(200*math.Pow(30, random.Float64()))
		}
		traffic.Sessions = append(traffic.Sessions, s)
	}
	return traffic
}

func wantNear(t *testing.T, name string, got, want, share float64) {
	t.Helper()
	if math.Abs(got/want-1) > share {
		t.Errorf("%s is %.3g, want %.3g within %.0f %%", name, got, want, 100*share)
	}
}

func TestFrontEndAndAttentionAreFittedToPromptsOfDifferentLengths(t *testing.T) {
	longtest.SkipIfShort(t)
	truth := engine.ProfileQwen3Coder480B
	r, _ := logOn(t, sim.Config{Policy: "cost", Backends: 1, Profile: truth}, growingAgents(20, 120_000, 10*time.Minute))
	for name, e := range map[string]Engines{
		"another profile":       {Profile: "deepseek-v3"},
		"a given prefill speed": {Profile: "qwen3-30b", PrefillSpeed: 1 / truth.PerPromptToken.Seconds()},
		"no profile":            {},
	} {
		t.Run(name, func(t *testing.T) {
			e.Count, e.CacheTokens = 1, truth.KVTokens
			f := mustFit(t, r, e)
			p := &f.Config.Profile
			wantNear(t, "the front end's time", p.OverheadPerToken.Seconds(), truth.OverheadPerToken.Seconds(), 0.15)
			for _, depth := range []float64{10_000, 100_000} {
				wantNear(t, fmt.Sprint("a token's time at the depth ", depth), prefillTimeAt(p, depth), prefillTimeAt(&truth, depth), 0.25)
			}
			if f.Match != "good" || f.Sources.FrontEnd != fitted || f.Sources.Attention != fitted {
				t.Errorf("the match of %v is %s", f, f.Match)
			}
		})
	}
}

// onBusyTier logs agents whose prompts are three times what the GPU holds.
func onBusyTier(t *testing.T, perLoadedToken time.Duration) (*recording.Recording, Engines) {
	truth := engine.ProfileGPTOSS120B
	truth.KVTokens = 200_000
	truth.PerLoadedToken = perLoadedToken
	r, _ := logOn(t, sim.Config{Policy: "cost", Backends: 1, Profile: truth, CPUTier: 5}, growingAgents(30, 30_000, 10*time.Second))
	return r, Engines{Count: 1, Profile: truth.Name, CacheTokens: truth.KVTokens, CPUTier: 5, Goal: 10 * time.Second}
}

func TestCostOfALoadIsFittedToTheStallsOfABusyTier(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, cost := range []time.Duration{0, 5 * time.Microsecond} {
		r, e := onBusyTier(t, cost)
		f := mustFit(t, r, e)
		if (f.Config.Profile.PerLoadedToken-cost).Abs() > 2500*time.Nanosecond || f.Match != "good" || f.Sources.TierLoad != fitted || f.LacksTier {
			t.Errorf("a load costs %v, and the match of %v is %s", cost, f, f.Match)
		}
	}
}

func TestHitsThatTheCacheDoesNotExplainSuggestATier(t *testing.T) {
	longtest.SkipIfShort(t)
	r, e := onBusyTier(t, 0)
	e.CPUTier = 0
	for tokens, want := range map[int]bool{200_000: true, 2_000_000: false} {
		e.CacheTokens = tokens
		if notes := fmt.Sprint(mustFit(t, r, e).Notes); strings.Contains(notes, "--cpu-tier") != want {
			t.Errorf("with a cache of %d tokens: %s", tokens, notes)
		}
	}
}

func TestFleetThatReliesOnABusyTierHasAReserve(t *testing.T) {
	for _, c := range []struct {
		profile  engine.Profile
		tierHits float64
		want     string
	}{
		{engine.ProfileQwen3Coder480B, 0.5, `add a reserve: 2 engines for "KVCA".`},
		{engine.Profile70B, 0.5, `add a reserve: 3 engines for "KVCA".`},
		{engine.Profile70B, 0.05, ""},
	} {
		u := Setup{Name: "KVCA", Needed: 6, Curve: []Point{{Engines: 6, Figures: Figures{TierHitRate: c.tierHits}}}, config: sim.Config{Profile: c.profile}}
		u.nameReserve()
		text := strings.Join((&Plan{Setups: []Setup{u}}).neededSection().Text, " ")
		if !strings.HasSuffix(text, c.want) || c.want == "" && text != "" {
			t.Errorf("%s with %v of the tokens from its tier: %q, want %q", c.profile.Name, c.tierHits, text, c.want)
		}
	}
}

func TestPlanPlaysFewerRequestsIfTheyAreLong(t *testing.T) {
	for tokens, want := range map[int]int{3000: 20_000, 125_000: 6400} {
		if got := maxRequests([]*recording.Line{{Input: tokens}}, 6); math.Abs(float64(got-want)) > minEngines {
			t.Errorf("%d requests of %d tokens are played, want %d", got, tokens, want)
		}
	}
}

package plan

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// growingAgents returns agents with eight turns each. Their first prompts have from 2,000 to
// mostTokens tokens, and each turn adds up to 6,000.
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

func TestStudyFrontEndAndAttentionAreFittedToPromptsOfDifferentLengths(t *testing.T) {
	longtest.SkipUnlessStudies(t)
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

func TestPrefillSpeedIsFittedToLongDocumentsThatNeverRepeat(t *testing.T) {
	longtest.SkipIfShort(t)
	truth, traffic := engine.Profile8B, new(trace.Trace)
	scalePrefill(&truth, 0.6)
	for i := range 100 {
		r := trace.Request{After: -1, PromptTokens: 40_000 + 7919*i%30_000, OutputTokens: 100}
		traffic.Sessions = append(traffic.Sessions, trace.Session{Start: time.Duration(i) * 7013 * time.Millisecond, Requests: []trace.Request{r}})
	}
	r, _ := logOn(t, sim.Config{Policy: "cost", Backends: 1, Profile: truth}, traffic)
	for _, profile := range []string{"", "32b"} {
		f := mustFit(t, r, Engines{Count: 1, Profile: profile, CacheTokens: truth.KVTokens})
		wantNear(t, "a token's time", prefillTimeAt(&f.Config.Profile, 27_000), prefillTimeAt(&truth, 27_000), 0.15)
		if f.Match != "good" {
			t.Errorf("the match of %v is %s", f, f.Match)
		}
	}
}

// onBusyTier returns a log of agents whose prompts add up to three times the GPU cache.
func onBusyTier(t *testing.T, perLoadedToken time.Duration) (*recording.Recording, Engines) {
	truth := engine.ProfileGPTOSS120B
	truth.KVTokens = 200_000
	truth.PerLoadedToken = perLoadedToken
	r, _ := logOn(t, sim.Config{Policy: "cost", Backends: 1, Profile: truth, CPUTier: 5}, growingAgents(30, 30_000, 10*time.Second))
	return r, Engines{Count: 1, Profile: truth.Name, CacheTokens: truth.KVTokens, CPUTier: 5, Goal: 10 * time.Second}
}

func TestTierLoadCostIsFittedToTheStalls(t *testing.T) {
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

func TestFittedCacheWithLongPromptsIsNeverAGoodMatch(t *testing.T) {
	for source, want := range map[string]string{fitted: "unknown", given: "good"} {
		f := &Fit{Match: "good", Sources: Sources{Cache: source}, needsCosts: true, recorded: answers{}}
		f.Recorded.HitRate, f.Simulated.HitRate = 0.9, 0.9
		if f.suggestTier(Engines{}); f.Match != want || strings.Contains(fmt.Sprint(f.Notes), "--cpu-tier") != (source == fitted) {
			t.Errorf("with a %s cache the match is %s: %q", source, f.Match, f.Notes)
		}
	}
}

func TestFleetOnNearlyFullTiersIsNotEnough(t *testing.T) {
	const agents, units = 20, 40
	traffic := new(trace.Trace)
	for agent := range agents { // they send in rotation, so LRU misses for all if the tier is one agent too small
		s := trace.Session{Start: time.Duration(agent) * time.Second}
		r := trace.Request{PromptTokens: units*trace.UnitTokens + 1, OutputTokens: 1}
		for unit := range units {
			r.Names = append(r.Names, scramble(uint64(1+agent*units+unit)))
		}
		for turn := range 12 {
			r.After = turn - 1
			s.Requests = append(s.Requests, r)
			r.Think = agents * time.Second
		}
		traffic.Sessions = append(traffic.Sessions, s)
	}
	profile := engine.Profile70B
	profile.KVTokens = 2 * units * trace.UnitTokens
	w := &sizing{played: workload{Trace: traffic}, clients: clientsOf(traffic), targets: Targets{TTFT: 0.3}, least: 1, most: 4}
	for tier, tight := range map[float64]bool{10.2: true, 12: false} {
		u := Setup{config: sim.Config{Policy: "cost", Profile: profile, CPUTier: tier}}
		u.size(1, &simulator{ctx: t.Context(), progress: new(Progress)}, w)
		if row := fmt.Sprint(u.neededRow(w.targets, "")); u.Needed > 1 != tight || strings.Contains(row, "nearly full CPU cache") != tight {
			t.Errorf("with a tier of %v: %s", tier, row)
		}
	}
}

func TestFleetThatReliesOnABusyTierHasAReserve(t *testing.T) {
	for _, c := range []struct {
		profile  engine.Profile
		tierHits float64
		want     string
	}{
		{engine.ProfileQwen3Coder480B, 0.5, `add spare capacity: 2 engines for "KVCA".`},
		{engine.Profile70B, 0.5, `add spare capacity: 3 engines for "KVCA".`},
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

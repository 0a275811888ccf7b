package engine

import (
	"encoding/json"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"testing"
	"time"
)

// The times are cells of the tables that the profiles were fitted to.
func TestExpertProfilesGiveTheirSourcesSteps(t *testing.T) {
	for _, c := range []struct {
		profile  Profile
		decodeMS map[int]float64 // by batch size, with 2,048 tokens of context each
		promptMS float64         // for a prompt of 512 tokens
	}{
		{ProfileGPTOSS120B, map[int]float64{1: 3.72, 16: 7.93, 64: 14, 256: 22.12}, 25.3},
		{ProfileQwen30B, map[int]float64{1: 3.69, 16: 9.27, 64: 17.31, 128: 22.43}, 18.7},
		{ProfileDeepSeekV3, map[int]float64{1: 7.53, 16: 17.71, 64: 28.65, 128: 33.37}, 42.8},
		{ProfileDeepSeekV3Rank, map[int]float64{1: 20.15, 16: 33.98, 64: 46.92, 128: 68.59}, 155.5},
	} {
		p := c.profile
		p.Overhead = 0
		for sequences, want := range c.decodeMS {
			e := New(p)
			for id := range uint64(sequences) {
				e.Submit(0, Request{ID: id, PromptTokens: 2048, Fetched: 2048, OutputTokens: 2})
			}
			events := drain(e)
			got := events[len(events)-1].At - events[0].At
			if math.Abs(1000*got.Seconds()/want-1) > 0.1 || got != p.StepTime(sequences, sequences*2049) {
				t.Errorf("%s: a step of %d sequences takes %v, want about %v ms", p.Name, sequences, got, want)
			}
		}
		e := New(p)
		e.Submit(0, Request{PromptTokens: 512, OutputTokens: 1})
		if got := drain(e)[0].At; math.Abs(1000*got.Seconds()/c.promptMS-1) > 0.1 {
			t.Errorf("%s: a prompt takes %v, want about %v ms", p.Name, got, c.promptMS)
		}
	}
}

// The times are of real servers, from silicon_sample.csv of NVIDIA's aiconfigurator-core 0.12.0.
// Each client sent one request after another, with lengths that are taken to be 80 to 100 % of the
// stated ones.
func TestLinearProfileHasTheTimePerTokenOfRealServers(t *testing.T) {
	for _, run := range []struct {
		prompt, answer, clients int
		tokenMS                 float64
	}{{1024, 1024, 4, 10.1}, {1024, 8192, 16, 13.3}, {8192, 1024, 8, 12.5}, {8192, 1024, 64, 38.2}} {
		p, prompt, answer := ProfileQwen397B, run.prompt*9/10, run.answer*9/10
		step := p.StepTime(run.clients, run.clients*(prompt+answer/2))
		stall := p.promptCost(prompt, 0) + p.ExpertsCost(prompt) - p.ExpertsCost(run.clients)
		got := 1000 * (step.Seconds() + float64(run.clients-1)/float64(answer)*stall.Seconds())
		if math.Abs(got/run.tokenMS-1) > 0.15 {
			t.Errorf("%+v: a token takes %.1f ms", run, got)
		}
	}
}

func TestServerHasTheAttentionOfItsProfile(t *testing.T) {
	if c := (ServerConfig{Profile: ProfileQwen397B}).withDefaults(); !c.Checkpoints.isLinear() || c.Profile.BlockTokens != linearBlockTokens {
		t.Errorf("%+v in blocks of %d tokens", c.Checkpoints, c.Profile.BlockTokens)
	}
}

func TestTimedVLLMHasTheCostsOfAllProfiles(t *testing.T) {
	const path = "../../lab/versus/profiles.json"
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var got map[string]map[string]int64
	if err := json.Unmarshal(text, &got); err != nil {
		t.Fatal(err)
	}
	for _, p := range Profiles() {
		want := map[string]int64{
			"prefill_step_ns": int64(p.PrefillStep), "decode_step_ns": int64(p.DecodeStep),
			"experts_ns": int64(p.Experts), "experts_half": int64(p.ExpertsHalf),
			"sequence_ns": int64(p.PerSeq), "context_token_ns": int64(p.PerKVToken),
			"prompt_token_ns": int64(p.PerPromptToken), "pair_ps": p.PairPicos,
		}
		if !maps.Equal(got[p.Name], want) {
			t.Errorf("%s has %v for %s, want %v", path, got[p.Name], p.Name, want)
		}
	}
}

func TestDraftsCostAsSequencesAndHalfAreAccepted(t *testing.T) {
	e := New(Profile{DecodeStep: 10 * time.Millisecond, PerSeq: time.Millisecond, Drafts: 3, KVTokens: 8000, BlockTokens: 1})
	e.Submit(0, Request{PromptTokens: 1, OutputTokens: 5000})
	events := drain(e)
	steps := time.Duration(e.Stats().Steps - 1)
	if took := events[1].At; steps < 1900 || steps > 2100 || took != steps*14*time.Millisecond || e.Stats().OutputTokens != 5000 {
		t.Errorf("%d tokens took %d steps and %v, want 5000 in about 2000 steps of 14 ms", e.Stats().OutputTokens, steps, took)
	}
}

func TestRandomExpertProfilesSurroundTheNamedProfiles(t *testing.T) {
	growth := func(p Profile) float64 { return float64(p.StepTime(32, 32_000)) / float64(p.StepTime(1, 1000)) }
	chance := rand.New(rand.NewPCG(1, 1))
	for _, named := range []Profile{ProfileGPTOSS120B, ProfileQwen30B, ProfileDeepSeekV3} {
		steeper := 0
		for range 100 {
			if growth(Profile70B.WithRandomExperts(chance)) > growth(named) {
				steeper++
			}
		}
		if steeper < 10 || steeper > 90 {
			t.Errorf("%d of 100 steps grow more steeply than the step of %s", steeper, named.Name)
		}
	}
}

package admissiontest

import (
	"flag"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// firstNamedModel is the seed of the first of namedModels. The others follow.
const firstNamedModel = 10_000_000_000

var allModels = flag.Bool("all-models", false, "play all rows of TestStudyOfNamedModels, and not only those with a floor")

// The numbers of clients in these batches are per engine.
var (
	classification = batch{kind: classify, shape: shape{prompt: 7000, answer: 3}, clients: 24}
	extraction     = batch{kind: extract, shape: shape{prompt: 3000, answer: 300}, clients: 300}
	reasoning      = batch{kind: reason, shape: shape{prompt: 400, answer: 1600}, clients: 300}
)

// namedModels lists setups with the timing of real models. Each has a batch and one chat per
// second.
var namedModels = []struct {
	name           string
	profile        engine.Profile
	batch          batch
	engines, nodes int
	// mostMS is the chats' maximum time per token, in milliseconds.
	mostMS float64
	// floor is the fraction of its throughput that the batch must keep. A row with 0 is not
	// checked, and runs only with -all-models.
	floor float64
}{
	{"gpt-oss-classification", engine.ProfileGPTOSS120B, classification, 1, 1, 30, 0},
	{"gpt-oss-extraction", engine.ProfileGPTOSS120B, extraction, 1, 1, 30, 0},
	{"gpt-oss-extraction-4", engine.ProfileGPTOSS120B, extraction, 4, 1, 30, 0},
	{"deepseek-classification", engine.ProfileDeepSeekV3, classification, 1, 1, 30, 0},
	{"deepseek-extraction", engine.ProfileDeepSeekV3, extraction, 1, 1, 30, 0},
	{"deepseek-extraction-4", engine.ProfileDeepSeekV3, extraction, 4, 1, 30, 0},
	{"deepseek-reasoning", engine.ProfileDeepSeekV3, reasoning, 1, 1, 30, 0.2},
	{"70b-extraction", measured70B(), extraction, 1, 1, 30, 0},
	{"lockstep-classification", engine.ProfileDeepSeekV3Rank, classification, 8, 3, 55, 0.25},
	{"lockstep-extraction", engine.ProfileDeepSeekV3Rank, extraction, 8, 1, 55, 0},
}

// measured70B is Llama 3.1 70B on four H100, from the same source as the profiles with experts.
func measured70B() engine.Profile {
	p := engine.Profile70B
	p.DecodeStep = 14_714 * time.Microsecond
	p.PrefillStep = p.DecodeStep
	p.PerSeq = 33_320 * time.Nanosecond
	p.PerKVToken = 31 * time.Nanosecond
	p.PerPromptToken = 53 * time.Microsecond
	p.PairPicos = 988
	p.KVTokens = 454_016
	return p
}

func namedModel(seed uint64) draw {
	m := namedModels[(seed-firstNamedModel)%uint64(len(namedModels))]
	b := m.batch
	b.tenant, b.model, b.limit = "batch", model, noLimit
	b.choices, b.weight, b.rampSeconds = 1, 1, 5
	b.clients = m.engines * min(b.clients, 2*m.profile.KVTokens/(b.prompt+b.answer/2))
	server := engine.ServerConfig{Model: model, Profile: m.profile, Ranks: 1, MaxModelLen: 65_536}
	w := draw{
		seed: seed, scenario: withChats, nodes: m.nodes, warm: 40, end: 100, batches: []batch{b},
		fleet: fleet{kind: dense, engines: m.engines, inLockstep: m.profile == engine.ProfileDeepSeekV3Rank, ServerConfig: server},
		chats: chats{model: model, prompt: 1000, answer: 300, rate: 1, pause: 5, from: -leadSeconds},
	}
	if b.kind == reason {
		w.warm, w.end = 100, 200
	}
	w.chatsFrom = w.warm
	return w
}

func TestStudyOfNamedModels(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for i, m := range namedModels {
		if m.floor == 0 && !*allModels {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			r, err := playDraw(t.Context(), namedModel(firstNamedModel+uint64(i)))
			if err != nil {
				t.Fatal(err)
			}
			ms := 1000 * r.auto.SecondsPerToken
			t.Logf("%d: the batch keeps %.2f; a token takes %.1f ms (alone %.1f), and the first %.1f s at p90",
				r.seed, r.pacedThroughput(), ms, 1000*r.alone.SecondsPerToken, r.auto.FirstP90)
			if m.floor > 0 && (r.pacedThroughput() < m.floor || ms == 0 || ms > m.mostMS) {
				t.Errorf("want %.2f at least, and %g ms at most: %v", m.floor, m.mostMS, r)
			}
		})
	}
}

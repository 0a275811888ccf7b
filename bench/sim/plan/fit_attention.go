package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

const (
	// slackUnits is the uncertainty, in units, of the position at which two recorded prompts
	// diverge.
	slackUnits = 2
	// forksPerEngine is how many forks per engine must have missed the cache to indicate
	// checkpoints. With full attention, at least one would hit in 98 % of all recordings, even with
	// round-robin.
	forksPerEngine = 4
	// minForkHits is how many forks must have hit the cache to indicate full attention.
	minForkHits = 3
	// minMissedAnswers is how many follow-ups must have hit the previous prompt but not its
	// response, to indicate that responses leave no checkpoint.
	minMissedAnswers = 10
	// usualBlockTokens is the smallest block size that is assumed for linear attention, if there
	// are too few distinct hit lengths to show it.
	usualBlockTokens = 512
	// statesFullShare is the fraction of a cache that a batch must occupy for the cache to count as
	// full. The rest holds shared prompts and partly empty blocks.
	statesFullShare = 0.75
	// maxStateGroups is the most blocks that a simulated checkpoint takes.
	maxStateGroups = 255
)

// attentionWords describe each kind in a report.
var attentionWords = map[engine.Attention]string{
	engine.FullAttention: "full attention", engine.LinearAttention: "linear attention", engine.SlidingWindow: "sliding windows",
}

// hitPattern summarizes where the cache hits of a recording end.
//
// A hybrid model has linear attention or sliding windows, and its hits end only at checkpoints. If
// neither the user nor the engines specify the kind of attention, a recording's cached tokens can
// show it in two ways:
//
//   - Hits of 1,088, 1,632 and 3,264 tokens are whole blocks of 544. Only linear attention has such
//     large blocks.
//   - The second question about a document "forks" from the middle of the first one's prompt. With
//     full attention it hits if it reaches the same engine. A hybrid has no checkpoint there yet,
//     so no such question ever hits.
type hitPattern struct {
	// blockTokens is the linear-attention block size that the hits indicate, or 0 for none.
	blockTokens int
	// forks counts the requests that were the first to diverge from the middle of an earlier
	// prompt. forkHits counts those that hit the cache up to that point.
	forks, forkHits int
	hasHits         bool
}

// hitPatternOf computes the pattern of lines, which must be sorted by arrival.
func hitPatternOf(lines []*recording.Line) (p hitPattern) {
	// mayEnd has an entry for every unit ID seen so far. The entry is true where a hybrid model may
	// have a checkpoint.
	mayEnd := make(map[uint64]bool)
	step, isBlock := recording.HitStep(lines)
	// A shortfall is the number of tokens that a prompt shares with earlier ones, beyond its hit. A
	// shared prefix of less than one step counts as a hit of zero blocks.
	var shortfalls []int
	for _, l := range lines {
		names := l.Names()
		prompt, cached := min(recording.Units(l.Input), len(names)), recording.Units(l.Cached)
		shared := sort.Search(prompt, func(i int) bool { _, isKnown := mayEnd[names[i]]; return !isKnown })
		p.hasHits = p.hasHits || l.Cached > 0
		if !l.Estimated && (l.Cached > 0 || shared > 0 && shared*trace.UnitTokens < step) {
			shortfalls = append(shortfalls, shared*trace.UnitTokens-l.Cached)
		}
		if shared > slackUnits && !mayEnd[names[shared-1]] && !l.Estimated {
			p.forks++
			if cached >= shared-slackUnits {
				p.forkHits++
			}
		}
		for i := shared; i < len(names); i++ {
			mayEnd[names[i]] = i >= prompt-slackUnits
		}
		for _, end := range []int{shared, cached} {
			for i := max(end-1-slackUnits, 0); i < min(end+slackUnits, len(names)); i++ {
				mayEnd[names[i]] = true
			}
		}
	}
	p.blockTokens = step
	if step > 0 && !isBlock {
		p.blockTokens = blockOfFewHits(step, shortfalls)
	}
	return p
}

// blockOfFewHits returns the linear-attention block size, or 0, for a recording whose hits have
// only a few distinct lengths, all multiples of step. They indicate a block size only if most hits
// end early, for example at 1,536 tokens of a system prompt of 1,800. The result is then the
// smallest block size that would end the hit there.
func blockOfFewHits(step int, shortfalls []int) int {
	slices.Sort(shortfalls)
	shortfall := shortfalls[len(shortfalls)/2]
	if shortfall < trace.UnitTokens || shortfall >= step {
		return 0
	}
	for blocks := step / max(usualBlockTokens, shortfall+1); blocks > 1; blocks-- {
		if step%blocks == 0 {
			return step / blocks
		}
	}
	return step
}

// kind returns the kind of attention that the hits indicate, and false if they are inconclusive.
func (p hitPattern) kind(engines int) (engine.Attention, bool) {
	switch {
	case p.blockTokens > 0:
		return engine.LinearAttention, true
	case p.hasHits && p.forkHits == 0 && p.forks >= forksPerEngine*max(engines, minForkHits):
		return engine.SlidingWindow, true
	}
	return engine.FullAttention, p.forkHits >= minForkHits
}

// chooseAttention sets the kind of attention and the sizes of its states. With guess, it infers the
// kind from the hits if the fleet reports none.
func (f *Fit) chooseAttention(e Engines, fleet recording.Fleet, lines []*recording.Line, guess bool) {
	var pattern hitPattern
	told, isTold := fleet.Kind()
	if !isTold && !e.Unfitted {
		pattern = hitPatternOf(lines)
	}
	shown, isShown := pattern.kind(cmp.Or(fleet.Engines, minEngines))
	kind, source := f.start.Attention, assumed
	switch {
	case fleet.Slots > 0:
		kind, source = engine.FullAttention, reported
		f.note(e.Attention != nil && *e.Attention != kind, "engines with slots are simulated with full attention only, so --attention does not apply")
	case e.Attention != nil:
		kind, source = *e.Attention, given
	case isTold:
		kind, source = told, reported
	case kind != engine.FullAttention, !guess: // keep the profile's kind
	case fleet.MaxCheckpoints > 0:
		kind, source = engine.LinearAttention, fitted
	case isShown:
		kind, source = shown, fitted
	}
	f.Config.Layout = sim.Layout(kind)
	f.Config.SGLang = fleet.MaxCheckpoints > 0
	f.Sources.Layout = source
	states := &f.Config.Profile.States
	states.BlockTokens = cmp.Or(pattern.blockTokens, states.BlockTokens)
	states.Slots = min(fleet.MaxCheckpoints, fleet.PoolTokens/trace.UnitTokens) // more could never be in use
	if told == engine.LinearAttention && fleet.BlockTokens > 0 {
		states.BlockTokens = max(fleet.BlockTokens, trace.UnitTokens)
		states.Groups = min((fleet.CheckpointTokens+states.BlockTokens-1)/states.BlockTokens, maxStateGroups)
	}
	states.PromptsOnly = kind == engine.LinearAttention && !f.Config.SGLang && missesAnswers(lines, f.Config.EngineLayout().Profile.BlockTokens)
}

// missesAnswers reports whether hits usually end at the previous turn's prompt, even though that
// turn's response filled another block of the given size. Older vLLM saves no state in a response,
// and a chat template that drops the reasoning leaves that state unused.
func missesAnswers(lines []*recording.Line, blockTokens int) bool {
	turns := make(map[uint64]*recording.Line, len(lines))
	var hit, missed int
	for _, l := range lines {
		before := turns[l.After]
		turns[l.ID] = l
		if l.After == 0 || before == nil || l.Estimated {
			continue
		}
		promptEnd, answerEnd := before.Input/blockTokens, (before.Input+before.Output-1)/blockTokens
		switch cached := l.Cached / blockTokens; {
		case cached > promptEnd:
			hit++
		case cached == promptEnd && cached > 0 && answerEnd > promptEnd:
			missed++
		}
	}
	return missed >= minMissedAnswers*max(hit, 1)
}

func (f *Fit) attention() engine.Attention { return engine.Attention(f.Config.Layout) }

// isGuessedHybrid reports whether the engines have a hybrid model that was only inferred from the
// recording.
func (f *Fit) isGuessedHybrid() bool {
	return f.Sources.Layout == fitted && f.attention() != engine.FullAttention
}

// hitError is how far the simulated hit rate is from the recorded one.
func (f *Fit) hitError() float64 { return math.Abs(f.Simulated.HitRate - f.Recorded.HitRate) }

// loggedTokens returns the cache size that a simulated engine logs for a pool of poolTokens, which
// is the value for Profile.KVTokens. With full attention the two are equal.
func (f *Fit) loggedTokens(poolTokens int) int {
	cfg := f.Config
	if cfg.Layout == sim.FullAttention {
		return poolTokens
	}
	return sort.Search(poolTokens, func(tokens int) bool {
		cfg.Profile.KVTokens = tokens
		return cfg.EngineLayout().Profile.KVTokens >= poolTokens
	})
}

// batchTokens returns the size of a cache that the recorded batch just fills. Each request of a
// hybrid model also holds a state.
func (f *Fit) batchTokens() int {
	return f.loggedTokens(f.batch.tokens + f.batch.requests*f.Config.EngineLayout().CheckpointTokens())
}

// statesFillCache reports whether the recorded batch of a hybrid model fills a cache of that size.
// Its requests all take about the same memory, so a full cache looks like a limit on their number.
func (f *Fit) statesFillCache(tokens int) bool {
	return f.attention() != engine.FullAttention && tokens > 0 && float64(f.batchTokens()) >= statesFullShare*float64(tokens)
}

// stepsPerPrompt returns how many steps the engines take for a recorded prompt. With linear
// attention, vLLM ends a step at the prompt's last whole block, to save the state there.
func (f *Fit) stepsPerPrompt() float64 {
	if f.attention() != engine.LinearAttention || f.Config.SGLang {
		return 1
	}
	block := f.Config.EngineLayout().Profile.BlockTokens
	return 1 + f.recorded.mean(func(a sim.Answer) float64 { return float64(min(max(a.PromptTokens/block-a.CachedTokens/block, 0), 1)) })
}

// noteAttention adds a note on the kind of attention that is guessed or assumed, which mentions the
// --attention flag.
func (f *Fit) noteAttention(e Engines, recorded recording.Layout) {
	const flag = "for a model such as Qwen3.5 set --attention linear, and for one such as Gemma 3 --attention window"
	told, isTold := recorded.Kind()
	switch source := f.Sources.Layout; {
	case source == given && isTold && told != f.attention() && !e.Unfitted:
		f.note(true, "the recorded engines reported %s, so --attention %s does not describe them: leave it out, or try it with kvca simulate", attentionWords[told], f.attention())
	case e.Unfitted, source == given, source == reported:
	case f.isGuessedHybrid():
		f.note(true, "the file's cache hits look like those of a model with checkpoints, so the engines are fitted with %s: if your model has another kind, set --attention",
			attentionWords[f.attention()])
	case f.attention() != engine.FullAttention: // the user has chosen the profile of a hybrid model
	case source == assumed:
		f.note(true, "the file does not show the model's kind of attention, so full attention is assumed: %s", flag)
	default:
		f.note(f.Match == "poor", "the file's hits look like those of full attention: %s", flag)
	}
}

// describeAttention returns the first clause of an engine's description, or "" for full attention.
func (f *Fit) describeAttention() string {
	switch kind := f.attention(); {
	case kind == engine.FullAttention:
		return ""
	case kind == engine.LinearAttention && !f.Config.SGLang:
		return fmt.Sprintf("%s (%s) in blocks of %d tokens; ", attentionWords[kind], f.Sources.Layout, f.Config.EngineLayout().Profile.BlockTokens)
	default:
		return fmt.Sprintf("%s (%s); ", attentionWords[kind], f.Sources.Layout)
	}
}

// TryAttention gives the fitted engines another kind of attention, and keeps their speeds and the
// size that they log.
func (f *Fit) TryAttention(kind engine.Attention) {
	f.Config.Layout = sim.Layout(kind)
	f.Sources.Layout = given
}

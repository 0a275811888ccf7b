package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"kvca/bench/engine"
	"kvca/cmd/kvca/internal/recording"
)

func (f *Fit) note(applies bool, format string, args ...any) {
	if applies {
		f.Notes = append(f.Notes, fmt.Sprintf(format, args...))
	}
}

// explain adds the notes on the match, and on each speed that is assumed.
func (f *Fit) explain(r *recording.Recording, e Engines) {
	f.note(f.Match == "poor", "the simulation matches the recording poorly, so do not size a fleet by it: %s; try a longer recording, or another --profile",
		strings.Join(f.misses(), ", and "))
	f.note(f.Config.NoCachedTokens, "engines left out token counts, so the recorded hit rate is an estimate")
	p := &f.Config.Profile
	f.note(f.Sources.Prefill == given && f.least.promptToken > 0 && p.PerPromptToken.Seconds() > f.least.promptToken,
		"--prefill-speed is too low: the recorded engines computed at least %.0f prompt tokens a second", 1/f.least.promptToken)
	f.note(f.Sources.Decode == given && f.least.outputToken > 0 && p.DecodeStep.Seconds() > f.least.outputToken,
		"--decode-speed is too low: the recorded engines wrote at least %.0f tokens a second for one request", 1/f.least.outputToken)
	f.note(f.Sources.Prefill == assumed && p.PerPromptToken < f.start.PerPromptToken,
		"the engines computed at least %.0f prompt tokens a second, more than profile %s, and may be faster still", 1/p.PerPromptToken.Seconds(), p.Name)
	f.note(f.Sources.Prefill == unknown, "the file does not show the prefill speed, as when all long prompts wait for their turn or are not streamed: "+
		"the engines computed at least %.0f prompt tokens a second, and the plan's guess may be too fast; set --prefill-speed, or choose a quieter time with --from and --to", 1/f.least.promptToken)
	f.note(f.Sources.Decode == unknown, "the file does not show how fast a lone request is: the faster answers had %.0f tokens a second, and an idle "+
		"engine's speed is a guess; set --decode-speed", 1/f.recorded.fasterStep())
	f.noteMissedBatchSpeeds()
	f.note(f.Sources.Growth == assumed && e.Profile == "" && !e.Unfitted, "the model is taken to be dense, and a mixture of experts "+
		"may need twice the engines: name the closest --profile, or set --decode-speed and --batch-speeds as kvca bench prints them")
	var which, flags string
	switch prefill, decode := f.Sources.Prefill == assumed, f.Sources.Decode == assumed; {
	case e.Unfitted, !prefill && !decode:
		return
	case prefill && decode:
		which, flags = "the speeds are", "--prefill-speed and --decode-speed"
	case prefill:
		which, flags = "the prefill speed is", "--prefill-speed"
	default:
		which, flags = "the decode speed is", "--decode-speed"
	}
	f.note(true, "%s, so %s assumed: set %s, or name the closest --profile", f.whyUnfitted(r), which, flags)
	f.noteSlowerAnswers(r)
}

// noteMissedBatchSpeeds warns of given speeds that the simulated engines don't have.
func (f *Fit) noteMissedBatchSpeeds() {
	simulated := f.batchSpeeds.on(&f.Config.Profile)
	isNear := func(a, b BatchSpeed) bool { return math.Abs(a.Speed/b.Speed-1) <= meanTolerance }
	f.note(!slices.EqualFunc(simulated, f.batchSpeeds, isNear), "--batch-speeds contradicts itself, --decode-speed or the file, so the "+
		"simulated engines have %v: each speed must be that of one request, and not the sum of all", simulated)
}

// noteSlowerAnswers warns if even the faster recorded answers took twice as long for a token as an assumed speed says.
func (f *Fit) noteSlowerAnswers(r *recording.Recording) {
	decoded := recorded(r.Lines).decoded()
	if f.Sources.Decode != assumed || len(decoded) < minStreamed {
		return
	}
	shown, assumedStep := decoded.quantile(fasterShare, tpot), f.Config.Profile.DecodeStep.Seconds()
	f.note(shown > 2*assumedStep, "the faster recorded answers had only %.0f tokens a second, against an assumed %.0f, so this plan may be far too small: "+
		"unless the fleet was overloaded, set --decode-speed %.0[1]f", 1/shown, 1/assumedStep)
}

// whyUnfitted says why the recording does not show a speed.
func (f *Fit) whyUnfitted(r *recording.Recording) string {
	switch {
	case !slices.ContainsFunc(r.Lines, func(l *recording.Line) bool { return l.Duration > 0 }):
		return "the file has no times of answers"
	case !r.HasCachedTokens:
		return "the file does not say how many tokens were cached"
	case f.Config.Backends == 0:
		return "a fit needs --backends, the number of engines that served this traffic"
	case !f.timed():
		return "too few answers were streamed"
	case f.Sources.Prefill != assumed:
		return "nearly all answers have one token"
	case !f.recorded.differInSize():
		return "all requests computed about as many tokens"
	}
	return "times to the first token vary too much for their prompts' sizes to show"
}

// FittedFlags returns the flags that would give the speeds and the cache size which rest on the recording, "" if none does.
func (f *Fit) FittedFlags() string {
	var flags []string
	add := func(source, flag string, value float64) {
		if source == fitted || source == unknown {
			flags = append(flags, fmt.Sprintf("%s %.0f", flag, value))
		}
	}
	p := &f.Config.Profile
	add(f.Sources.Prefill, "--prefill-speed", 1/p.PerPromptToken.Seconds())
	add(f.Sources.Decode, "--decode-speed", 1/p.DecodeStep.Seconds())
	if len(f.alternatives) > 0 && f.Sources.Growth != given {
		batches := BatchSpeeds{{Requests: 8}, {Requests: 32}, {Requests: 128}, {Requests: 32, ContextTokens: 8000}}
		flags = append(flags, "--batch-speeds "+batches.on(p).String())
	}
	add(f.Sources.Cache, "--cache-tokens", float64(p.KVTokens))
	add(f.Sources.MaxRequests, "--max-num-seqs", float64(p.MaxSeqs))
	return strings.Join(flags, " ")
}

// describeGrowth gives one speed that shows how an engine slows down under load.
func describeGrowth(p *engine.Profile) string {
	b := BatchSpeeds{{Requests: 32, ContextTokens: 2000}}.on(p)[0]
	return fmt.Sprintf("%.0f for each of %d requests of %d tokens", b.Speed, b.Requests, b.ContextTokens)
}

// String describes one engine.
func (f *Fit) String() string {
	c, p := &f.Config, &f.Config.Profile
	cache := fmt.Sprintf("a cache of %d tokens (%s)", p.KVTokens, f.Sources.Cache)
	if c.Slots > 0 {
		cache = fmt.Sprintf("slots: %d", c.Slots)
	}
	if f.Sources.MaxRequests != "" {
		cache += fmt.Sprintf(", %d requests at once (%s)", p.MaxSeqs, f.Sources.MaxRequests)
	}
	if c.CPUTier > 0 {
		cache += fmt.Sprintf(", %.0f tokens in host memory", c.CPUTier*float64(p.KVTokens))
	}
	return fmt.Sprintf("%.0f prompt tokens/s (%s), %.0f output tokens/s for a lone request (%s), %s (%s), %s; otherwise as profile %s, %s",
		1/p.PerPromptToken.Seconds(), f.Sources.Prefill, 1/p.DecodeStep.Seconds(), f.Sources.Decode,
		describeGrowth(p), f.Sources.Growth, cache, p.Name, hardware[p.Name])
}

package plan

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"kvca/bench/sim/recording"
)

// These are the caveats that a plan can have, in addition to its recording's caveats.
const (
	caveatPoorMatch = "poor match"
	caveatUntested  = "untested speeds"
	caveatRange     = "wide range"
	caveatUnequal   = "unequal engines"
	caveatUnlike    = "unlike the file"
	caveatShortFile = "short file"
	caveatNoWaiting = "clients don't wait"
)

// maxSpeedGap is the relative difference in time per token up to which recorded engines count as
// equal.
const maxSpeedGap = 0.1

// maxBusyFactor is the factor by which the number of concurrent requests may differ between a
// recording and its simulation.
const maxBusyFactor = 2

// maxUnwaitingShare is the largest acceptable fraction of requests that are follow-ups without a
// recorded response time.
const maxUnwaitingShare = 0.2

func (p *Plan) caveat(applies bool, caveat string) {
	if applies {
		p.Caveats = append(p.Caveats, caveat)
	}
}

// judgeAnswer downgrades a good match unless the match has tested the speeds that the plan's result
// depends on. It also adds the caveats of the fit and of the recording.
//
// A caveat is the short form of a note, which is printed next to the number of engines.
func (p *Plan) judgeAnswer(r *recording.Recording, f *Fit, w *sizing) {
	if misses := f.missesTPOT(); p.Match == "good" && p.TargetTPOT > 0 && misses != nil {
		p.Match = "poor"
		p.note(true, "the simulation matches the recording poorly for --tpot-p90, so do not use it to size a fleet: %s", misses[0])
	}
	// The speed of a single request matters for engines that are less busy than the recorded ones.
	// A known growth can substitute for it, except for the nearly idle engines from which a plan
	// concludes that no fleet is enough.
	needed := p.Setups[0].Needed
	if p.Match == "good" && !isKnown(p.Sources.Decode) && (needed == 0 || needed > f.Config.Backends && !isKnown(p.Sources.Growth)) {
		p.Match = "unknown"
		p.note(true, "the plan is for engines that are less busy than the recorded ones, so it depends on a speed that the file does not show")
	}
	p.caveat(p.Match == "poor", caveatPoorMatch)
	p.caveat(p.Match == "unknown" && f.timed(), caveatUntested)
	p.judgeRange()
	p.judgeSpeedGap(f.speedGap)
	p.checkEngineNumbers(r)
	if !f.timed() {
		p.compareBusy(w)
	}
	p.checkTurnsWait(w.lines)
	p.Caveats = append(p.Caveats, r.Caveats...)
}

// judgeRange downgrades a good match if the engine profiles that explain the recording need
// different fleet sizes.
func (p *Plan) judgeRange() {
	if p.Range == nil {
		return
	}
	if p.Match == "good" {
		p.Match = "unknown"
	}
	advice := "record for longer, or on a fleet nearer to the planned size"
	if p.Sources.Growth != given {
		advice = "set --decode-speed and --batch-speeds as kvca bench prints them, or " + advice
	}
	p.note(true, "the file does not show how fast the engines are at the planned load, so the fleet has a wide range: %s", advice)
	p.caveat(true, caveatRange)
}

// judgeSpeedGap downgrades a good match if the plan has a TPOT target and the recorded engines
// differed in speed. More engines don't make the slow ones any faster, and the simulated ones are
// all alike.
func (p *Plan) judgeSpeedGap(gap float64) {
	if gap <= maxSpeedGap {
		return
	}
	if p.Match == "good" && p.TargetTPOT > 0 {
		p.Match = "unknown"
	}
	p.note(true, "at the same load, one recorded engine took at least %.0f %% longer for a token than another, and the plan is for equal ones: "+
		"repair the slow engine, or record each kind under a model name of its own", 100*gap)
	p.caveat(true, caveatUnequal)
}

// checkEngineNumbers warns if the recording's engine numbers are incomplete, or contradict
// --backends.
func (p *Plan) checkEngineNumbers(r *recording.Recording) {
	named, unnumbered := countEngines(r.Lines)
	p.note(named > 0 && unnumbered > 0, "%d of %d requests do not say which engine served them, which may widen the plan's range: "+
		"upgrade all nodes, and record again", unnumbered, len(r.Lines))
	p.note(named > 0 && r.Fleet.Engines == 0 && named != p.Engines, "the log names %s: set --backends to that number, "+
		"unless engines came and went", engines(named))
}

// checkTurnsWait warns if many requests are follow-ups that can't be replayed after the previous
// response, because its end was not recorded. Slow responses then don't lower the request rate, so
// a fleet can pass that would slow down the real clients.
func (p *Plan) checkTurnsWait(lines []*recording.Line) {
	unwaiting := 0
	for _, l := range lines {
		if l.FollowUp && l.Duration == 0 && l.Unanswered == "" {
			unwaiting++
		}
	}
	many := float64(unwaiting) > maxUnwaitingShare*float64(len(lines))
	p.note(many, "the file does not show when responses ended, so follow-ups arrive at their recorded times however slow the responses are: "+
		"clients that wait for each response need more engines to keep this rate; set --tpot-p90 to the time per token that you have today")
	p.caveat(many, caveatNoWaiting)
}

// compareBusy is the only check for a recording that has response times, but not enough data for a
// fit. The simulation must have about as many concurrent requests as the recording.
func (p *Plan) compareBusy(w *sizing) {
	timed := slices.DeleteFunc(slices.Clone(w.lines), func(l *recording.Line) bool { return l.Duration == 0 || l.Unanswered != "" })
	if len(timed) < max(minStreamed, len(w.lines)/2) {
		return
	}
	today := p.Setups[0].Today
	inFile, played := w.rate*recorded(timed).mean(duration), cmp.Or(today.Rate, w.rate)*today.AnswerMean
	unlike := math.Abs(math.Log(inFile/played)) > math.Log(maxBusyFactor)
	p.note(unlike, "the file has %s requests running at once, and the simulation on %s has %s: unless your fleet was of another size "+
		"or overloaded, your engines have other speeds than the simulated ones", rate(inFile), engines(p.ComparedOn), rate(played))
	p.caveat(unlike, caveatUnlike)
}

// doubt returns the caveats in parentheses, to be printed after each affected figure. It returns ""
// if there are none.
func (p *Plan) doubt() string {
	if len(p.Caveats) == 0 {
		return ""
	}
	return " (" + strings.Join(p.Caveats, ", ") + ")"
}

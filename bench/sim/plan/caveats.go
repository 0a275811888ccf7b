package plan

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"kvca/bench/sim/recording"
)

// The caveats of a plan, beside the caveats of its recording.
const (
	caveatPoorMatch = "poor match"
	caveatUntested  = "untested speeds"
	caveatRange     = "wide range"
	caveatUnequal   = "unequal engines"
	caveatUnlike    = "unlike the file"
	caveatShortFile = "short file"
	caveatNoWaiting = "clients don't wait"
)

// maxSpeedGap is the share by which recorded engines may differ in their time per token, and count as equal.
const maxSpeedGap = 0.1

// maxBusyFactor is by how much the requests that run at once may differ between a file and its simulation.
const maxBusyFactor = 2

// maxUnwaitingShare is the share of the requests that may be later turns without the times of their answers.
const maxUnwaitingShare = 0.2

func (p *Plan) caveat(applies bool, caveat string) {
	if applies {
		p.Caveats = append(p.Caveats, caveat)
	}
}

// judgeAnswer keeps the match good only if it has tested what this answer depends on, and adds the caveats of
// the fit and of the file.
//
// A caveat is the few words that stand for a note beside the number of engines.
func (p *Plan) judgeAnswer(r *recording.Recording, f *Fit, w *sizing) {
	if misses := f.missesTPOT(); p.Match == "good" && p.TargetTPOT > 0 && misses != nil {
		p.Match = "poor"
		p.note(true, "the simulation matches the recording poorly for --tpot-p90, so do not use it to size a fleet: %s", misses[0])
	}
	// A lone request's speed matters for engines that are less busy than the recorded ones. A known growth stands in for it, but not as far as
	// the nearly idle engines by which a plan finds that no fleet is enough.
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

// judgeRange keeps a plan from being good if the engines that explain its file need different fleets.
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

// judgeSpeedGap keeps a plan for a TPOT from being good if the recorded engines differed in speed. More engines don't make the slow
// ones any faster, and the simulated ones are all alike.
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

// checkEngineNumbers warns if the engines that a file names are incomplete, or contradict --backends.
func (p *Plan) checkEngineNumbers(r *recording.Recording) {
	named, unnumbered := countEngines(r.Lines)
	p.note(named > 0 && unnumbered > 0, "%d of %d requests do not say which engine served them, which may widen the plan's range: "+
		"upgrade all nodes, and record again", unnumbered, len(r.Lines))
	p.note(named > 0 && r.Fleet.Engines == 0 && named != p.Engines, "the log names %s: set --backends to that number, "+
		"unless engines came and went", engines(named))
}

// checkTurnsWait warns if many requests are later turns that can't be played behind the answer before them. Slow answers then
// lower no rate, so that a fleet passes which would hold up the real clients.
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

// compareBusy is the one test of a file that has times of answers, but too little for a fit: about as many requests
// must run at once in the simulation as in the file.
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

// doubt is what stands beside each figure that the notes warn of, "" if they don't.
func (p *Plan) doubt() string {
	if len(p.Caveats) == 0 {
		return ""
	}
	return " (" + strings.Join(p.Caveats, ", ") + ")"
}

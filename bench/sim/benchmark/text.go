package benchmark

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"kvca/internal/printable"
)

const (
	lineWidth = 100
	unknown   = "-"
)

// Text returns the report in human-readable form.
func (r *Report) Text() string {
	parts := []string{
		r.setupText(),
		enginesText(r.Engines),
		wrap("Load: ", r.Load+".") + "\n",
		r.sidesText(),
		wrap("Verdict: ", r.Verdict+". "+r.verdictText()+r.batchText()) + "\n",
	}
	for _, w := range r.Warnings {
		parts = append(parts, wrap("Warning: ", w)+"\n")
	}
	if r.settingsText() != "" || r.Nodes > 1 {
		parts = append(parts, r.serveText())
	}
	return strings.Join(parts, "\n") + "\nTo plan a fleet of these engines:\n  kvca plan " + r.PlanFlags + " FILE\n"
}

// serveText says how to run KVCA with the settings and the nodes of its side.
func (r *Report) serveText() string {
	text := "To run KVCA as it ran here, add your backends to:\n  " + strings.TrimSpace("kvca serve "+r.settingsText()) + "\n"
	if r.Nodes > 1 {
		text += fmt.Sprintf("That starts one node. To join %d into a cluster, see docs/production.md.\n", r.Nodes)
	}
	return text
}

// ReplacedText returns lines that name the workload's settings which the configuration file
// replaces, or "" for none.
func (s Setup) ReplacedText() string {
	if s.ReplacedFlags == "" {
		return ""
	}
	return wrap("Note: ", "The values in "+s.Config+" replace the workload's "+s.ReplacedFlags+".") + "\n"
}

// settingsText returns the flags of KVCA's side, or "" for the defaults.
func (s Setup) settingsText() string {
	if s.Config == "" {
		return s.ServeFlags
	}
	return strings.TrimSpace("--config " + s.Config + " " + s.ServeFlags)
}

func (r *Report) setupText() string {
	text := fmt.Sprintf("kvca bench %s, model %s, with %s", r.Version, printable.Line(r.Model), cmp.Or(r.settingsText(), "default settings"))
	if r.Nodes > 1 {
		text += fmt.Sprintf(", on %d nodes", r.Nodes)
	}
	if len(r.IgnoredConfig) > 0 {
		text += "\n" + wrap("Ignored in ", r.Config+": "+strings.Join(r.IgnoredConfig, ", ")+".")
	}
	return text + "\n" + r.ReplacedText()
}

// planText says what is about to be sent, and for how long.
func planText(w *workload, roundTime, duration time.Duration) string {
	text := wrap("Load: ", w.description+".") + "\n"
	text += fmt.Sprintf("A round has %d requests for each side, and takes about %v. The run takes at most %v.\n",
		countRequests(w.clients(0, w.turns))+countRequests(w.batch), roundTime.Round(time.Second), duration)
	if w.endsWhenClear {
		text += fmt.Sprintf("It ends once the verdict is clear, after %d rounds at the earliest.\n", minRounds)
	}
	for _, warning := range w.warnings {
		text += wrap("Warning: ", warning) + "\n"
	}
	return text
}

// batchText returns the sentences that follow the verdict, or "" unless both sides ran a batch.
func (r *Report) batchText() string {
	ours, theirs := r.Sides[0].Batch.PromptRate, r.Sides[1].Batch.PromptRate
	if ours == nil || theirs == nil || r.Change == nil {
		return ""
	}
	return fmt.Sprintf(" The verdict is on the chats. Beside them, the batch's throughput with KVCA was %s of that with %s.", show("%.0f%%", 100, ratio(*ours, *theirs)), r.Sides[1].Name)
}

func (r *Report) verdictText() string {
	c := r.Change
	if r.Outage != "" {
		return "An outage ended the run, so the figures can't be compared. See the first warning, and run again."
	}
	if r.EnginesDiffer {
		return "The sides had different engines, so the figures can't be compared. See the warnings, and run again."
	}
	if r.AnswersDiffer {
		return fmt.Sprintf("Responses had %s tokens with KVCA and %s with %s, so their times can't be compared. Have the balancer pass ignore_eos and max_tokens on, "+
			"or use so few --answer-tokens that the model never ends sooner.", show("%.1f", 1, r.Sides[0].AnswerTokens), show("%.1f", 1, r.Sides[1].AnswerTokens), r.Sides[1].Name)
	}
	if c == nil {
		return "A verdict needs two complete rounds."
	}
	direction := "less"
	if c.Mean > 0 {
		direction = "more"
	}
	subject := "Responses"
	hasFailures := r.Sides[0].Failed+r.Sides[1].Failed > 0
	if hasFailures {
		subject = "The table's times leave failed requests out. If each counts as twice the slowest of its round, requests"
	}
	text := fmt.Sprintf("%s took %.0f%% %s time with KVCA than with %s. With 99%% confidence, the change is from %+.0f%% to %+.0f%% (%d rounds).",
		subject, 100*math.Abs(c.Mean), direction, r.Sides[1].Name, 100*c.Low, 100*c.High, len(r.RoundRatios))
	switch {
	case r.Verdict != undecided:
	case c.High < -leastChange || c.Low > leastChange:
		text += " But the faster side failed more requests."
	case hasFailures:
		text += " Find out why requests failed, and run again."
	default:
		text += fmt.Sprintf(" A verdict needs a change of over %.0f%% in that whole range. A longer --duration narrows the range.", 100*leastChange)
	}
	return text
}

func (r *Report) sidesText() string {
	var rows [][]string
	row := func(label string, show func(Side) string) {
		rows = append(rows, []string{label, show(r.Sides[0]), show(r.Sides[1])})
	}
	hits := "hit rate"
	if r.HitsFrom != "" {
		hits += ", by " + r.HitsFrom
	}
	row("", func(s Side) string { return s.Name })
	row("response time, mean", func(s Side) string { return showSeconds(s.Answer) })
	row("response time, p90", func(s Side) string { return showSeconds(s.AnswerP90) })
	row("first token, p50", func(s Side) string { return showSeconds(s.TTFT.P50) })
	row("first token, p90", func(s Side) string { return showSeconds(s.TTFT.P90) })
	row("time per token", func(s Side) string { return showSeconds(s.TPOT) })
	row("responses a second", func(s Side) string { return show("%.2f", 1, s.AnswerRate) })
	row("output tokens a second", func(s Side) string { return show("%.0f", 1, s.OutputRate) })
	row(hits, func(s Side) string { return show("%.1f%%", 100, s.HitRate) })
	row("requests", func(s Side) string { return strconv.Itoa(s.Requests) })
	row("failed or unfinished", func(s Side) string { return strconv.Itoa(s.Failed) })
	if r.Sides[0].Batch != (Batch{}) {
		row("batch: prompt tokens a second", func(s Side) string { return show("%.0f", 1, s.Batch.PromptRate) })
		row("batch: time for all", func(s Side) string { return showSeconds(s.Batch.Elapsed) })
		row("batch: failed", func(s Side) string { return fmt.Sprintf("%d of %d", s.Batch.Failed, s.Batch.Requests) })
	}
	return table(rows)
}

// enginesText has a row for each engine, and each note once.
func enginesText(checks []EngineCheck) string {
	rows := [][]string{{"ENGINE", "KIND", "CACHE", "CONTEXT", "PREFILL/S", "DECODE/S", "REPEATED PROMPT"}}
	var notes []string
	engines := make(map[string][]string)
	for _, c := range checks {
		repeat := "misses"
		if c.RepeatHits {
			repeat = "hits"
		}
		rows = append(rows, []string{
			c.ID, c.Kind, showCount(c.CacheTokens), showCount(c.ContextTokens),
			fmt.Sprintf("%.0f", c.PrefillSpeed), fmt.Sprintf("%.1f", c.DecodeSpeed), repeat + ", by " + c.HitsFrom,
		})
		for _, note := range c.Notes {
			if engines[note] == nil {
				notes = append(notes, note)
			}
			engines[note] = append(engines[note], c.ID)
		}
	}
	text := table(rows)
	for _, note := range notes {
		which := strings.Join(engines[note], ", ")
		if len(engines[note]) == len(checks) {
			which = "each engine"
		}
		text += wrap("Note on ", which+": "+note) + "\n"
	}
	return text
}

func table(rows [][]string) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	w.Flush()
	return text.String()
}

// wrap breaks a label and its text into lines, of which all but the first are indented.
func wrap(label, text string) string {
	lines := []string{strings.TrimSpace(label)}
	for word := range strings.FieldsSeq(text) {
		if len(lines[len(lines)-1])+len(word) >= lineWidth {
			lines = append(lines, " ")
		}
		lines[len(lines)-1] += " " + word
	}
	return strings.Join(lines, "\n")
}

func show(format string, factor float64, value *float64) string {
	if value == nil {
		return unknown
	}
	return fmt.Sprintf(format, *value*factor)
}

func showSeconds(seconds *float64) string {
	if seconds != nil && *seconds < 0.999 {
		return show("%.3g ms", 1000, seconds)
	}
	return show("%.2f s", 1, seconds)
}

func showCount(n int) string {
	if n == 0 {
		return unknown
	}
	return strconv.Itoa(n)
}

func showRounds(n int) string {
	if n == 1 {
		return "1 round"
	}
	return fmt.Sprintf("%d rounds", n)
}

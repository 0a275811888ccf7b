package plan

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var damagedFiles = flag.Int("files", 40, "how many damaged files to plan; each has its number as its seed")

// damage is a defect that an input file may have. It changes either the requests or the file's
// lines.
type damage struct {
	name string
	// formats are the file formats that can have this damage, or "" for all.
	formats string
	request func(q *knownRequest, random *rand.Rand)
	lines   func(lines []string, random *rand.Rand) []string
	// cause is the text that a message must contain if the plan is wrong. If it is empty, the plan
	// must be right.
	cause string
}

const (
	tables    = "spend log, Azure, BurstGPT, Vidur"
	logs      = "access log, access log as text, LiteLLM"
	published = "Mooncake, Bailian"
)

func oneLine(change func(line string) string) func([]string, *rand.Rand) []string {
	return func(lines []string, random *rand.Rand) []string {
		i := random.IntN(len(lines))
		lines[i] = change(lines[i])
		return lines
	}
}

func overlap(lines []string, random *rand.Rand) []string {
	return slices.Concat(lines, lines[random.IntN(len(lines)/2):])
}

func roundTimes(step float64) func(*knownRequest, *rand.Rand) {
	return func(q *knownRequest, _ *rand.Rand) {
		for _, at := range []*float64{&q.start, &q.first, &q.end} {
			*at = step * math.Floor(*at/step)
		}
	}
}

var damages = []damage{
	{name: "whole seconds", formats: tables + logs + published, request: roundTimes(1)},
	{name: "whole minutes", formats: tables + logs + published, request: roundTimes(60)},
	{name: "seconds for ms", formats: "Mooncake", cause: "--time-unit", request: func(q *knownRequest, _ *rand.Rand) { q.start /= 1000 }},
	{name: "cut prompts", formats: "LiteLLM, spend log", request: func(q *knownRequest, random *rand.Rand) { q.cutTo = 2048 * min(random.IntN(10), 1) }},
	{name: "lost counts", formats: "Azure, BurstGPT, Vidur", cause: recording.CaveatMissing, request: func(q *knownRequest, random *rand.Rand) { q.input *= random.IntN(2) }},
	{name: "overlap", formats: tables + logs + published, lines: overlap},
	{name: "joined recordings", formats: "recording", cause: "also in line", lines: overlap},
	{name: "shuffle", lines: func(lines []string, random *rand.Rand) []string {
		for range 20 {
			i := random.IntN(len(lines) - 1)
			lines[i], lines[i+1] = lines[i+1], lines[i]
		}
		return lines
	}},
	{name: "half a line", lines: oneLine(func(line string) string { return line[:len(line)/2] })},
	{name: "line break in a cell", formats: tables, lines: oneLine(func(line string) string { return line + "\"Timeout:\nretrying\"" })},
	{name: "open quote", formats: tables, lines: oneLine(func(line string) string { return line + `"open` })},
	{name: "bare quote", formats: tables, lines: oneLine(func(line string) string { return line + `27" monitor` })},
	{name: "total row", formats: tables, lines: func(lines []string, _ *rand.Rand) []string { return append(lines, "Total,9999999,9999999,9999999") }},
	{name: "prefix", formats: logs + published, lines: func(lines []string, random *rand.Rand) []string {
		prefix := []string{"[pod/kvca-0/kvca] ", "Jan 15 08:00:00 gw kvca[7]: ", "2027-01-15T08:00:00Z stdout F "}[random.IntN(3)]
		for i := range lines {
			lines[i] = prefix + lines[i]
		}
		return lines
	}},
}

// write renders the known traffic in this format, with the damages applied in the given order.
func (f fileFormat) write(damages []damage, random *rand.Rand) string {
	var lines []string
	for _, q := range knownTraffic() {
		for _, d := range damages {
			if d.request != nil {
				d.request(&q, random)
			}
		}
		lines = append(lines, f.line(q))
	}
	for _, d := range damages {
		if d.lines != nil {
			lines = d.lines(lines, random)
		}
	}
	return strings.TrimPrefix(f.header+"\n", "\n") + strings.Join(lines, "\n") + "\n"
}

// planFile returns the number of engines that a file needs, or 0 if the file is rejected, and all
// errors, warnings and caveats about it.
func planFile(t *testing.T, text string, guess int) (engines int, said string) {
	r, err := recording.Open(simtest.WriteFile(t, "traffic", text), recording.Options{})
	if err != nil {
		return 0, err.Error()
	}
	p, _ := sizeKVCANear(t, r, guess)
	return p.Setups[0].Needed, fmt.Sprint(r.Warnings, r.Caveats)
}

func TestStudyDamagedFilesGiveTheCleanPlanOrNameTheCause(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkDamagedFiles(t, fileFormats, *damagedFiles)
}

func TestDamagedFilesGiveTheCleanPlanOrNameTheCause(t *testing.T) {
	longtest.SkipIfShort(t)
	checkDamagedFiles(t, fileFormats[:1], 1)
}

// checkDamagedFiles plans the given number of damaged files, cycling through the formats. The first
// format must be KVCA's own recording format.
func checkDamagedFiles(t *testing.T, formats []fileFormat, files int) {
	clean := make(map[string]int)
	for _, f := range formats {
		engines, said := planFile(t, f.write(nil, nil), clean["recording"])
		clean[f.name] = engines
		off := engines - clean["recording"]
		if engines < 3 || off < -1 || off > 1 && !f.blind || f.blind && !strings.Contains(said, recording.CaveatUpperBound) {
			t.Fatalf("%s needs %d engines, and the recording %d: %s", f.name, engines, clean["recording"], said)
		}
	}
	for seed := range files {
		random := rand.New(rand.NewPCG(uint64(seed), 0))
		f := formats[seed%len(formats)]
		drawn := slices.DeleteFunc(slices.Clone(damages), func(d damage) bool {
			return d.formats != "" && !strings.Contains(d.formats, f.name) || random.IntN(3) > 0
		})
		engines, said := planFile(t, f.write(drawn, random), clean[f.name])
		named := slices.ContainsFunc(drawn, func(d damage) bool { return d.cause != "" && strings.Contains(said, d.cause) })
		if off := engines - clean[f.name]; max(off, -off) > 1 && !named {
			var names []string
			for _, d := range drawn {
				names = append(names, d.name)
			}
			t.Errorf("seed %d: %s with %q needs %d engines in place of %d: %s", seed, f.name, names, engines, clean[f.name], said)
		}
	}
}

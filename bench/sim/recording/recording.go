package recording

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"kvca/bench/sim/trace"
	"kvca/state/ring"
)

// Recording is one model's part of a trace.
type Recording struct {
	// Format describes in words how the file was read. Model is "" if the file has no model names.
	Format, Model string
	// Fleet is the latest description of the fleet. Only the files of kvca record have all of it.
	// Access logs have only its Policy.
	Fleet Fleet
	// Lines is not empty, and is sorted by Timestamp. The lines' HashIDs are not set.
	Lines []*Line
	// FileRequests is how many requests the file has for the model.
	FileRequests int
	// Partial says that Lines has only the peak of the requested requests, since memory would not
	// hold them all.
	Partial bool
	// Sessions stands in for Lines in a file of agent sessions, which has pauses but no arrival
	// times. It lacks the turns above Options.MaxTokens.
	Sessions *trace.Trace
	// HasCachedTokens says that the lines' Cached are known.
	HasCachedTokens bool
	// Warnings say what the file lacks, what is assumed in its place, and what was left out.
	Warnings []string
	// Caveats are short labels for the warnings that may change a plan's result, such as
	// CaveatUpperBound.
	Caveats []string

	// start is the time of the first line, and fileStart the time of the file's first request, in
	// ms on the file's clock.
	start, fileStart float64
}

func (r *Recording) warn(applies bool, format string, args ...any) {
	if applies {
		r.Warnings = append(r.Warnings, fmt.Sprintf(format, args...))
	}
}

// setLines sets Lines, and counts their times from the first.
func (r *Recording) setLines(entries []*entry) {
	r.start = entries[0].millis
	for _, e := range entries {
		e.Timestamp = int64(math.Round(e.millis - r.start))
		r.Lines = append(r.Lines, &e.Line)
	}
}

// dropRetried leaves out each unanswered request that its client sent again, since the client
// wanted only one response. The retry continues the turn that the first attempt continued.
func (r *Recording) dropRetried() {
	unanswered, retried := make(map[uint64]*Line), make(map[*Line]bool)
	for _, l := range r.Lines {
		if attempt := unanswered[l.Retries]; attempt != nil {
			retried[attempt] = true
			l.After = attempt.After
		}
		if l.Unanswered != "" && l.ID != 0 {
			unanswered[l.ID] = l
		}
	}
	total := len(r.Lines)
	r.Lines = slices.DeleteFunc(r.Lines, func(l *Line) bool { return retried[l] })
	count := 0
	for _, l := range r.Lines {
		if l.Unanswered != "" {
			count++
		}
	}
	all := count + len(retried)
	r.warn(all > 0, "%d of %d requests (%.0f %%) were rejected, abandoned or failed; they count as demand, with responses as long as the others'",
		all, total, 100*float64(all)/float64(total))
	r.warn(len(retried) > 0, "%d of those were sent again, and count once", len(retried))
}

// LongestRequest returns the tokens of the longest prompt with its response.
func (r *Recording) LongestRequest() (tokens int) {
	for _, l := range r.Lines {
		tokens = max(tokens, l.Input+l.Output)
	}
	if r.Sessions != nil {
		for _, s := range r.Sessions.Sessions {
			for _, q := range s.Requests {
				tokens = max(tokens, q.PromptTokens+q.OutputTokens)
			}
		}
	}
	return tokens
}

// Steady returns the longest sequence of lines during which the fleet kept its size, and that
// fleet.
func (r *Recording) Steady() (lines []*Line, fleet Fleet) {
	current, start := r.Fleet, 0
	for i, l := range r.Lines {
		if l.Fleet != nil && l.Fleet.Engines != current.Engines {
			current = *l.Fleet
			start = i
		}
		if i+1-start > len(lines) {
			lines = r.Lines[start : i+1]
			fleet = current
		}
	}
	return lines, fleet
}

const wantFormats = "want a file of kvca record, an access log of kvca serve, a Mooncake trace, JSON lines of request bodies with times, " +
	"or CSV with columns for the time and the token counts"

// Options say how to read a file. The zero value reads the busiest model.
type Options struct {
	// Model chooses among the models of a file that has several.
	Model string
	// TimeUnit is the unit of numeric times, and BlockTokens is the number of tokens per hash ID.
	// If they are 0, they are inferred from the content.
	TimeUnit    time.Duration
	BlockTokens int
	// From and To restrict the requests to a time range.
	From, To Moment
	// Whole keeps up to 2 GiB of requests instead of MaxPartBytes. If the file has more, only the
	// peak is kept.
	Whole bool
	// Progress, unless it is nil, counts the lines that were read.
	Progress *atomic.Int64
	// Seed and Limit apply to all formats, and the other trace options only to agent sessions.
	trace.Options
}

func (o *Options) maxBytes() int64 {
	if o.Whole {
		return maxWholeBytes
	}
	return MaxPartBytes
}

// format reads one kind of file.
type format interface {
	// parse fills e from a line, and reports whether that is a request to keep. A skipError says
	// why it is not. A line may be parsed a second time.
	parse(line []byte, e *entry) (keep bool, err error)
	// finish completes a model's entries, which ascend by time, and describes them in r.
	finish(entries []*entry, r *Recording) error
}

// Open reads a trace in any format, gzipped or not, and returns the requests of one model. Its
// memory is bounded whatever the file's length. A truncated file is read as far as it goes. Errors
// include their line number.
func Open(path string, o Options) (*Recording, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open trace: %w", err)
	}
	defer f.Close()
	var size int64
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && o.Limit == 0 {
		size = info.Size()
	}
	r, err := read(f, size, o)
	if err != nil {
		return nil, fmt.Errorf("read trace %s: %w", path, err)
	}
	return r, nil
}

// read is Open for a reader of that size, 0 if it is unknown.
func read(in io.Reader, size int64, o Options) (*Recording, error) {
	f := &file{options: o, survey: newSurvey(), maxKept: maxWholeBytes}
	if again, ok := in.(io.ReadSeeker); ok {
		if _, err := again.Seek(0, io.SeekStart); err == nil {
			f.again, f.maxKept = again, maxOnePassBytes
		}
	}
	t, err := newText(in, size)
	if err != nil {
		return nil, err
	}
	f.text = t
	first, err := f.detect()
	switch {
	case err != nil:
		return nil, err
	case f.format == nil:
		return readAgentSessions(t.rest(first), o)
	}
	if err := f.firstPass(first); err != nil {
		return nil, fmt.Errorf("line %d: %w", t.number, err)
	}
	if err := f.damage.check(f.survey.requests); err != nil {
		return nil, err
	}
	return f.recording()
}

func readAgentSessions(in io.Reader, o Options) (*Recording, error) {
	sessions, err := trace.Read("agent sessions", in, o.Options)
	if err != nil {
		return nil, err
	}
	r := &Recording{Format: "agent sessions", Sessions: sessions}
	r.warnOfLongTurns()
	return r, nil
}

// warnOfLongTurns counts the turns of agent sessions that were left out for their length.
func (r *Recording) warnOfLongTurns() {
	left := r.Sessions.LeftOut
	if left.Requests == 0 {
		return
	}
	tokens := left.PromptTokens
	for _, s := range r.Sessions.Sessions {
		for _, q := range s.Requests {
			tokens += q.PromptTokens
		}
	}
	share := float64(left.PromptTokens) / float64(tokens)
	r.warn(true, "%d of %d requests, with %.0f %% of the prompt tokens, are left out: they are longer than the %d tokens that an engine is assumed to cache, "+
		"and have up to %d", left.Requests, left.Requests+r.Sessions.Requests(), 100*share, left.Limit, left.Longest)
	r.caveat(share > maxMissingShare, CaveatMissing)
}

// namedLines is how many line numbers a remark lists.
const namedLines = 3

// skipError is the reason why a line is not replayed. Reading continues after it.
type skipError struct {
	// reason is one of a few fixed texts, so that lines can be counted by it.
	reason string
	cause  error // nil if there is no further detail
	// damaged says that the line should have been a request.
	damaged bool
	// noLoad means that the line is known to be no work for engines. Any other skipped line is a
	// request that the plan lacks.
	noLoad bool
}

func (e skipError) Error() string {
	if e.damaged {
		return e.cause.Error()
	}
	return e.reason
}

func (e skipError) Unwrap() error { return e.cause }

// remark counts the lines that were skipped, or filled in with assumptions, for one reason.
type remark struct {
	text  string
	count int
	first []string // the first line numbers
}

// remarks are in the order of their first lines.
type remarks []remark

func (all *remarks) add(text string, number int) {
	i := slices.IndexFunc(*all, func(r remark) bool { return r.text == text })
	if i < 0 {
		i = len(*all)
		*all = append(*all, remark{text: text})
	}
	r := &(*all)[i]
	r.count++
	if r.count <= namedLines {
		r.first = append(r.first, strconv.Itoa(number))
	}
}

func (all remarks) sentences() (sentences []string) {
	for _, r := range all {
		lines := "1 line (" + r.first[0] + ") is"
		if r.count > 1 {
			numbers := strings.Join(r.first, ", ")
			if r.count > namedLines {
				numbers += ", ..."
			}
			lines = fmt.Sprintf("%d lines (%s) are", r.count, numbers)
		}
		sentences = append(sentences, lines+" "+r.text)
	}
	return sentences
}

// checkedIDs is how many of a file's first IDs are checked for duplicates, which concatenated
// recordings would have.
const checkedIDs = 1 << 16

// recorded reads the files of kvca record.
type recorded struct {
	numbers map[uint64]int // line numbers by request ID
	first   *entry
}

func newRecorded() *recorded { return &recorded{numbers: make(map[uint64]int)} }

// unread is a JSON field whose value is ignored.
type unread struct{}

func (*unread) UnmarshalJSON([]byte) error { return nil }

func (f *recorded) parse(line []byte, e *entry) (bool, error) {
	members := struct {
		*Line
		HashIDs unread `json:"hash_ids"` // units has the same information at a finer granularity
	}{Line: &e.Line}
	if err := json.Unmarshal(line, &members); err != nil && e.Version <= Version {
		return false, damaged(fmt.Errorf("want a request as kvca record writes it: %w", err))
	}
	if err := e.check(); err != nil {
		return false, err
	}
	e.millis = float64(e.Timestamp)
	if f.first == nil {
		f.first = e
	}
	if math.Abs(e.millis-f.first.millis) > maxSpanMillis {
		return false, fmt.Errorf("its time is years away from that of line %d: want one start for all times", f.first.number)
	}
	if other := f.numbers[e.ID]; other != 0 && other != e.number {
		return false, fmt.Errorf("request %d is also in line %d: want one recording in a file, since each has its own ids and times", e.ID, other)
	}
	if e.ID != 0 && len(f.numbers) < checkedIDs {
		f.numbers[e.ID] = e.number
	}
	return true, nil
}

func (f *recorded) finish(entries []*entry, r *Recording) error {
	if r.Fleet.Engines == 0 {
		return fmt.Errorf(`line %d: the first line of the model %.80q lacks "fleet": keep that line when you shorten a file, and repair it if it is damaged`, entries[0].number, r.Model)
	}
	r.Format = "recording of kvca record"
	r.HasCachedTokens = true
	r.warn(!r.Fleet.WithUnanswered, "this recording is from a version that left out rejected requests: if there were any, the real load was higher")
	r.warn(r.Fleet.MixedLayouts, "the recorded engines have different kinds of attention, and all are simulated like the first: record each kind under a model name of its own")
	_, isKnown := r.Fleet.Kind()
	r.warn(r.Fleet.Attention != "" && !isKnown, "this version does not know the recorded kind of attention, %.40q: set --attention to the closest", r.Fleet.Attention)
	return nil
}

const (
	// assumedOutput is the response length, in tokens, that is assumed if the file shows none.
	assumedOutput = 256
	// keptLengths is the number of recent responses from which a missing length is drawn.
	keptLengths = 64
	// minUnknownShare is the fraction of the prompts that must be unknown for a plan to count as an
	// upper bound.
	minUnknownShare = 0.1
	upperBound      = "so a plan is an upper bound: better routing may need fewer engines"
)

// answerLengths has the tokens of a model's latest complete responses.
type answerLengths struct {
	latest []int
	added  int
}

func (a *answerLengths) add(tokens int) {
	if len(a.latest) < keptLengths {
		a.latest = append(a.latest, 0)
	}
	a.latest[a.added%keptLengths] = tokens
	a.added++
}

// draw returns a length for the request of that number.
func (a *answerLengths) draw(number uint64) int {
	if len(a.latest) == 0 {
		return assumedOutput
	}
	return a.latest[ring.Mix(number)%uint64(len(a.latest))]
}

// assumeOutputs gives each entry without a response length the length of a nearby response. It
// returns how many of those entries did get a response.
func assumeOutputs(entries []*entry) (answered int) {
	var lengths answerLengths
	for _, e := range entries { // seed the lengths for entries before the first response
		if e.Output > 0 && lengths.added < keptLengths {
			lengths.add(e.Output)
		}
	}
	for i, e := range entries {
		if e.Output > 0 {
			lengths.add(e.Output)
			continue
		}
		e.Output = lengths.draw(uint64(i))
		if e.Unanswered == "" {
			answered++
		}
	}
	return answered
}

// warnOfNoPrefixes says for how many requests shareNothing was called.
func (r *Recording) warnOfNoPrefixes(count int) {
	r.warn(count == len(r.Lines), "the file does not say which prompts share a prefix, so none are assumed to: cache-aware routing can't gain anything here, and a plan is an upper bound")
	r.warn(count > 0 && count < len(r.Lines), "%d of %d requests lack a prompt, its ids or a session, and are assumed to share nothing with others", count, len(r.Lines))
	r.caveat(float64(count) > minUnknownShare*float64(len(r.Lines)), CaveatUpperBound)
}

// Period says when some of the recording's lines arrived, in the form that ParseMoment reads. Dates
// are in UTC, or as the file has them if it has no time zone.
func (r *Recording) Period(lines []*Line) (from, to string) {
	return formatMoments(r.fileStart, r.start+float64(lines[0].Timestamp), r.start+float64(lines[len(lines)-1].Timestamp))
}

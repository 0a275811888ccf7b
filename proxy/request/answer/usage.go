package answer

import (
	"cmp"
	"time"

	"kvca/internal/jsonwalk"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/apierror"
)

// Usage is what an engine reports for a prompt, in tokens.
type Usage struct {
	Prompt     int64
	Cached     int64 // -1 where the engine does not say
	Completion int64
}

// add adds the usage of another response.
func (u *Usage) add(v Usage) {
	u.Prompt += v.Prompt
	u.Completion += v.Completion
	if v.Cached >= 0 {
		u.Cached = max(u.Cached, 0) + v.Cached
	}
}

// merge applies a later report of the same stream. Its counts win, since the first event may have
// an estimate. What it leaves out or gives as 0 stays. hadCacheCounts says that u's prompt includes
// tokens that were read from a cache or written to it.
func (u *Usage) merge(v Usage, hadCacheCounts bool) {
	u.Completion = cmp.Or(v.Completion, u.Completion)
	switch {
	case v.Prompt == 0:
	case v.Cached < 0 && hadCacheCounts: // it may count only what was not cached
		u.Prompt = max(u.Prompt, v.Prompt)
	default:
		u.Prompt = v.Prompt
		u.Cached = min(max(u.Cached, v.Cached), v.Prompt)
	}
}

// counts has the numbers of an event or a response, by their fields.
type counts struct {
	values [endOfCounts]float64
	seen   uint32 // a bit for each field
}

func (c *counts) set(f jsonwalk.Field, n float64) {
	c.values[f] = n
	c.seen |= 1 << f
}

func (c *counts) has(f jsonwalk.Field) bool { return c.seen&(1<<f) != 0 }

// get returns a number, or absent.
func (c *counts) get(f jsonwalk.Field, absent int64) int64 {
	if !c.has(f) {
		return absent
	}
	return int64(c.values[f])
}

// update applies the numbers that a later event has.
func (c *counts) update(later *counts) {
	for f := range endOfCounts {
		if later.has(f) {
			c.values[f] = later.values[f]
		}
	}
	c.seen |= later.seen
}

// output returns the generated tokens under either vendor's name, or absent.
func (c *counts) output(absent int64) int64 {
	if n := max(c.get(completionTokens, -1), c.get(outputTokens, -1)); n >= 0 {
		return n
	}
	return absent
}

// prompt returns the whole prompt's tokens. OpenAI's counts include the tokens that were read from
// a cache or written to it: prompt_tokens always, and input_tokens in the Responses API.
// Anthropic's input_tokens leaves them out.
func (c *counts) prompt(style apierror.Style) int64 {
	inCache := c.get(cacheReadTokens, 0) + c.get(cacheWriteTokens, 0)
	switch prompt, input := c.get(promptTokens, 0), c.get(inputTokens, -1); {
	case prompt > 0:
		return max(prompt, inCache)
	case input < 0:
		return 0
	case style == apierror.Responses:
		return max(input, inCache)
	default:
		return input + inCache
	}
}

// usage returns what a usage object says.
func (c *counts) usage(style apierror.Style) Usage {
	cached := max(c.get(cachedTokens, -1), c.get(inputCachedTokens, -1), c.get(vendorCachedTokens, -1), c.get(cacheReadTokens, -1))
	u := Usage{Prompt: c.prompt(style), Cached: cached, Completion: c.output(0)}
	// A reranker generates nothing, and reports only its total.
	if u.Prompt == 0 && u.Completion == 0 {
		u.Prompt = c.get(totalTokens, 0)
	}
	if c.has(iterationInputTokens) {
		u.Prompt = max(u.Prompt, c.get(iterationInputTokens, 0)+c.get(iterationCachedTokens, 0))
		u.Cached = max(u.Cached, c.get(iterationCachedTokens, -1))
		u.Completion = max(u.Completion, c.get(iterationOutputTokens, 0))
	}
	u.Cached = min(u.Cached, u.Prompt)
	return u
}

// raisedTo returns the usage with any tokens that only its total has. Those are output, such as the
// reasoning that xAI and Gemini leave out of completion_tokens, unless the prompt has no count.
func (u Usage) raisedTo(total int64) Usage {
	if u.Prompt == 0 {
		u.Prompt = max(total-u.Completion, 0)
	}
	u.Completion = max(u.Completion, total-u.Prompt)
	return u
}

const (
	// audioTokensPerSecond is the rate at which a recording counts if its engine reports no tokens.
	// Whisper's encoder has 1,500 positions for 30 s.
	audioTokensPerSecond = 50
	// maxAudioSeconds is longer than any recording, and keeps a time.Duration from overflowing.
	maxAudioSeconds = 1e6
)

func (c *counts) audio() time.Duration {
	return time.Duration(min(c.values[audioSeconds], maxAudioSeconds) * float64(time.Second))
}

// AudioTokens returns the prompt tokens that a recording counts as.
func AudioTokens(length time.Duration) int64 {
	return divideUp(int64(length), int64(time.Second/audioTokensPerSecond))
}

// Audio returns the length of the request's recording as the engine has reported it, or 0.
func (w *Scanner) Audio() time.Duration { return w.audio }

// nativeUsage returns what an engine says under its own names, with llama.cpp's timings for what
// those leave out.
func (c *counts) nativeUsage() Usage {
	cached := c.get(cachedTokens, c.get(timedCachedTokens, -1))
	prompt := c.get(promptTokens, c.get(inputTokens, 0))
	if !c.has(promptTokens) && c.has(timedPromptTokens) {
		prompt = c.get(timedPromptTokens, 0) + max(cached, 0)
	}
	return Usage{Prompt: prompt, Cached: min(cached, prompt), Completion: c.output(c.get(timedOutputTokens, 0))}
}

// timings returns only llama.cpp's timings.
func (c counts) timings() counts {
	c.seen &^= 1<<timedCachedTokens - 1
	return c
}

// takeCounts records the counts of an event or of a non-streaming response that has ended.
func (w *Scanner) takeCounts() {
	f := &w.facts
	switch {
	case f.counts.seen == 0:
		return
	case w.Native:
		w.batch.add(f.index, f.counts)
		return
	case f.counts.has(timedCachedTokens): // llama.cpp adds them to the responses of OpenAI's API
		w.batch.add(0, f.counts.timings())
		if !w.Events || f.open == 0 { // a client may ask for the timings of each token
			w.choices.add(w.batch.current.nativeUsage())
		}
	}
	w.audio = max(w.audio, f.counts.audio())
	u := f.counts.usage(w.style)
	if u.Prompt == 0 && f.counts.output(-1) < 0 {
		return
	}
	w.reportedTotal = f.counts.get(totalTokens, 0)
	w.output.counted = w.output.events
	if w.reported == (Usage{}) {
		w.reported = u
	} else {
		w.reported.merge(u, w.hadCacheCounts)
	}
	w.hadCacheCounts = w.hadCacheCounts || u.Cached > 0 || f.counts.get(cacheWriteTokens, 0) > 0
	if w.hidesUsage && w.Events && f.hasNoChoice() && !w.overlong {
		w.filter.hide(w.dataStart, w.scanned)
	}
	if u.Prompt > 0 && w.eventKind() != preludeKind { // Ollama's message_start has an estimate
		w.checkPrompt(w.reported.Prompt)
	}
}

// checkPrompt checks a count of the prompt's tokens. Some streams repeat it in each event.
func (w *Scanner) checkPrompt(tokens int64) {
	isNew := tokens != w.countedPrompt
	w.countedPrompt = tokens
	if isNew && w.ProvesTruncation != nil && !w.Failed && w.Defect == NoDefect && w.ProvesTruncation(tokens) {
		w.Cause = dialect.TooLong
		w.markDefect(TruncatedPrompt)
	}
}

// CountedPrompt returns the prompt tokens that the engine has counted so far, or 0. Unlike Usage,
// it leaves out an engine's estimate.
func (w *Scanner) CountedPrompt() int64 { return w.countedPrompt }

// ChoiceUsage adds up the counts of an engine that reports each choice separately, as llama.cpp
// does.
type ChoiceUsage struct {
	// Sum has a prompt once for each of its choices.
	Sum Usage
	// Choices is how many were reported. A non-streaming response reports only its first.
	Choices int64
}

func (c *ChoiceUsage) add(u Usage) {
	c.Sum.Prompt += u.Prompt
	c.Sum.Cached += max(u.Cached, 0)
	c.Sum.Completion += u.Completion
	c.Choices++
}

// ChoiceUsage returns the counts of the choices that have ended. It is zero if Usage covers all
// choices.
func (w *Scanner) ChoiceUsage() ChoiceUsage { return w.choices }

// Usage is what the response said, once it has passed.
func (w *Scanner) Usage() (Usage, bool) {
	u := w.reported.raisedTo(w.reportedTotal)
	if u.Prompt == 0 {
		u = w.batch.usage()
	}
	return u, u.Prompt > 0
}

// Prefill returns how many tokens the engine says it computed, or -1, and in what time, or 0.
func (w *Scanner) Prefill() (tokens int64, took time.Duration) {
	c := &w.batch.current
	return c.get(timedPromptTokens, -1), time.Duration(c.values[prefillMillis]*float64(time.Millisecond) + c.values[prefillNanos])
}

// Answers returns how many responses with their own counts are summed in the usage. It is 1 except
// for a batch.
func (w *Scanner) Answers() int64 { return int64(len(w.batch.others)) + 1 }

// maxBatch bounds the responses of one request whose counts are kept separately. Further ones count
// as one.
const maxBatch = 1 << 16

// batchUsage has the counts under an engine's own names. Each response of a batch has its own. They
// come as the elements of a list, or as events with an index.
type batchUsage struct {
	current counts
	index   int64           // of the response with those counts
	others  map[int64]Usage // nil for a single response
	listed  int64           // elements so far
}

// add records a report for one response, which covers all of that response so far.
func (b *batchUsage) add(index int64, c counts) {
	if index = min(index, maxBatch); index != b.index {
		if b.others == nil {
			b.others = make(map[int64]Usage)
		}
		b.others[b.index] = b.current.nativeUsage()
		delete(b.others, index)
		b.index = index
		b.current = counts{}
	}
	b.current.update(&c)
}

// usage returns the sum over all responses. The prompt is 0 if there was none.
func (b *batchUsage) usage() Usage {
	sum := b.current.nativeUsage()
	for _, u := range b.others {
		sum.add(u)
	}
	return sum
}

// usageFilter keeps the event with a stream's usage from a client that has not asked for it. Such a
// client may read the first choice of every event, and that event has none.
type usageFilter struct {
	// hidden has what the Reader has yet to drop, in order. The last span stays, since it may grow.
	hidden  []span
	inEvent bool // the hidden event's empty line is still to come
}

// span is a range of a stream's bytes.
type span struct{ start, end int64 }

// hide hides the data lines of an event.
func (f *usageFilter) hide(start, end int64) {
	f.hidden = append(f.hidden, span{start, end})
	f.inEvent = true
}

// endEvent handles an empty line, and hides it if it ends a hidden event.
func (f *usageFilter) endEvent(start, end int64) {
	if f.inEvent {
		f.inEvent = false
		f.extend(start, end)
	}
}

// extend hides further bytes if they directly follow hidden ones.
func (f *usageFilter) extend(start, end int64) {
	if last := len(f.hidden) - 1; last >= 0 && f.hidden[last].end == start {
		f.hidden[last].end = end
	}
}

// apply removes the hidden bytes from a piece that begins at an offset of the stream, in place.
func (f *usageFilter) apply(piece []byte, offset int64) []byte {
	within := func(at int64) int64 { return min(max(at-offset, 0), int64(len(piece))) }
	kept, from := piece[:0], int64(0)
	for _, s := range f.hidden {
		kept = append(kept, piece[from:within(s.start)]...)
		from = within(s.end)
	}
	for len(f.hidden) > 1 && f.hidden[0].end <= offset+int64(len(piece)) {
		f.hidden = f.hidden[1:]
	}
	return append(kept, piece[from:]...)
}

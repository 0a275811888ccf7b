package ticket

import (
	"math"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/state/average"
)

// knownTokens is a match.Reach in tokens. Only what exceeds the hit explains a miss, so the zero value says that nothing was missed.
//
// A Reach has these lengths in bytes of CBR:
//
//	| system prompt | earlier turns        | previous answer | new message |
//	0               Shared    Here         Seen              Seen+Answer   bytes
//
// The chosen backend was believed to hold the prompt up to Here, and some request has sent it up to Seen. A ruler converts bytes to
// tokens between the points at which an engine has counted them.
//
// A hit that is shorter than expected may only show that the estimate was wrong. So each length has a least number of tokens, for
// which the rest of the prompt is taken to be far denser. Instructions of 5,000 bytes and a record of 4,000 have 3,000 tokens. If
// the record is 3 times as dense, the instructions have 882. A hit of 992 is then a whole one, although an even spread would give
// them 1,667.
type knownTokens struct {
	here     int64 // on the chosen backend; 0 if the hit covers that
	eligible int64 // on any backend that could take the request
	mapped   int64 // the part of eligible that the block map still had
	gone     int64 // on a backend that has restarted, or could not take the request
	seen     int64 // in any earlier request
	// history is what a follow-up repeats of its conversation, if its beginning has changed.
	history int64
	// tested is how many of seen put the block map's belief to a test. A shared prefix is always cached, so its hit proves nothing.
	tested int64
}

const (
	// textDoubt is how many times denser than expected the rest of a prompt may be: JSON against prose.
	textDoubt = 3
	// mediaDoubt is that for a prompt with media.
	mediaDoubt = 8
	// utmostDoubt is that where no eviction is expected: an image of 16,000 tokens against text.
	utmostDoubt = 16
	// minAnswerTokens is the least answer that shows whether engines keep answers.
	minAnswerTokens = 16
	// minSampleBytes is the least text that tells a density.
	minSampleBytes = 64
)

// hitReader compares the engine's counts for one ticket with what was known of its prompt. All its lengths are tokens, but for usual.
type hitReader struct {
	*Ticket
	prompt, cached int64
	// turn and answer are the tokens of the previous turn, and of its answer. They are 0 unless this node has served it.
	turn, answer int64
	// prefix is the longest hit on the shared prefix with which a prompt without a previous turn begins, or 0.
	prefix int64
	// usual is the bytes of a shared prefix that begins like this prompt, and has had a hit of the same length. It is 0 for none.
	// An eviction mostly leaves such a prefix, such as the system text.
	usual int64
	// hadRoom says that the backend can't have evicted the prompt for lack of space.
	hadRoom bool

	// The remaining fields are set by judge, for learn.
	//
	// counted is the density of the new text by the engine's count of the previous turn, and estimated its density by the hit.
	counted, estimated densitySample
	// wholeHitEnd is the byte at which the hit ends if it covers all that was sent before, and else 0.
	wholeHitEnd int64
}

// densitySample is a number of tokens per some other length. The zero value is no sample.
type densitySample struct{ tokens, per float64 }

func (t *Ticket) newHitReader(prompt, cached int64) hitReader {
	h := hitReader{Ticket: t, prompt: prompt, cached: cached, hadRoom: t.hadRoom()}
	if turn, answer := t.issuer.counts.get(t.reach.TurnHash); turn <= prompt {
		h.turn = turn
		h.answer = min(answer, prompt-turn)
	}
	if prefix, _ := t.issuer.counts.get(t.reach.PrefixHash); prefix <= prompt {
		h.prefix = prefix
	}
	h.usual, _ = t.issuer.counts.get(h.hitHash())
	return h
}

// reaches reports whether the hit is as long as a prefix of so many tokens lets it be. A template may render the end of a turn differently
// once it is history, so the hit may be 10 % shorter, up to minMissTokens.
func (h *hitReader) reaches(tokens int64) bool {
	return h.cached >= h.Backend.LongestHit(tokens-min(tokens/10, minMissTokens))
}

// doubt returns how many times denser than expected the rest of the prompt may be.
func (h *hitReader) doubt() float64 {
	switch {
	case h.hadRoom && h.cached > 0:
		return utmostDoubt
	case h.media:
		return mediaDoubt
	}
	return textDoubt
}

// density returns what is learned of the new text in prompts like this one.
func (h *hitReader) density() *average.Mean {
	d := &h.model.NewText.FirstTurns
	switch {
	case h.reach.Added > 0:
		d = &h.model.NewText.StoredTurns
	case h.reach.History > 0:
		d = &h.model.NewText.FollowUps
	}
	if h.media {
		return &d.Media
	}
	return &d.Text
}

// judge returns the verdict on the response. It changes nothing outside the reader.
func (h *hitReader) judge() cacheHit {
	hit := cacheHit{prompt: h.prompt, miss: fleet.HitEvicted}
	var hasHere, hasAll bool
	if h.reach.Added > 0 {
		hasAll = h.measureStored(&hit)
	} else {
		hasHere, hasAll = h.measure(&hit)
	}
	if !hasAll {
		hit.miss = explainMiss(&h.reach, missFacts{
			keptBytes: hit.keptBytes, hadRoom: h.hadRoom, isRewritten: !hasHere && h.isRewritten(),
			isFollowUp: h.expectation.followUp, hasCheckpoints: h.Backend.Described().Layout.Checkpoints,
		})
	}
	return hit
}

// measure sets the lengths of hit. Its results are those of compare.
func (h *hitReader) measure(hit *cacheHit) (hasHere, hasAll bool) {
	scale := newRuler(point{max(h.bytes, 1), h.prompt})
	end, isCounted := h.findEnd(&scale)
	hasHere, hasAll = h.compare(&scale, end)
	switch {
	case hasAll:
		h.noteWholeHit(&scale, end.bytes, isCounted)
		hit.keptBytes = max(end.bytes, scaled(h.bytes, h.cached, h.prompt))
		end.tokens = h.cached
	case hasHere && h.cached > 0: // the hit has counted the tokens up to Here
		isNewPoint := scale.add(point{h.reach.Here, h.cached})
		if isNewPoint && !isCounted {
			end.tokens = scale.tokensAt(end.bytes, h.density().Or(1))
		}
	}
	scale.add(end)
	hit.known = h.measureReach(&scale, end, hasHere)
	if !hasAll {
		hit.keptBytes = scaled(end.bytes, h.cached, h.Backend.LongestHit(end.tokens))
	}
	if hasHere {
		hit.keptBytes = max(hit.keptBytes, h.reach.Here)
	}
	return hasHere, hasAll
}

// scaled returns the share part/whole of a length, and at most that length.
func scaled(length, part, whole int64) int64 {
	return min(int64(float64(length)*float64(part)/float64(max(whole, 1))), length)
}

// measureReach converts the reach to tokens. end is that of all that was sent before.
func (h *hitReader) measureReach(scale *ruler, end point, hasHere bool) knownTokens {
	r := &h.reach
	at := func(bytes int64) int64 {
		if bytes >= r.Seen {
			return end.tokens
		}
		return min(scale.tokensAt(bytes, 1), end.tokens)
	}
	k := knownTokens{mapped: at(r.Mapped), eligible: at(r.Eligible), gone: at(r.Gone), seen: end.tokens}
	if !hasHere {
		k.here = at(r.Here)
	}
	k.history = scale.tokensAt(r.History-r.Replaced, 1)
	sure := r.Shared
	if r.IsEvictedHere {
		sure = r.Here
	}
	k.tested = h.Backend.LongestHit(k.seen) - h.Backend.LongestHit(at(sure))
	return k
}

// findEnd returns the end of all that was sent before, and whether an engine has counted it. It adds such counts to scale.
func (h *hitReader) findEnd(scale *ruler) (end point, isCounted bool) {
	r, share := &h.reach, h.answerShare()
	end.bytes = r.Seen + r.Beyond + int64(share*float64(r.Answer))
	if h.endsAtShorterPrefix() {
		scale.add(point{h.usual, h.cached})
	}
	switch {
	case h.turn > 0:
		end.tokens = h.turn + int64(share*float64(h.answerTokens()))
		if h.bytes-end.bytes >= minSampleBytes {
			h.counted = scale.splitAt(end)
		}
		scale.add(point{r.Seen, h.turn})
		scale.add(end)
		return end, true
	case h.prefix > 0 && !h.countsPrefix():
		end.tokens = h.prefix
		scale.add(point{r.Seen, h.prefix})
		return end, true
	}
	end.tokens = scale.tokensAt(end.bytes, h.density().Or(1))
	return end, false
}

// endsAtShorterPrefix reports whether the hit is known as that of a prefix which ends before what was sent before.
func (h *hitReader) endsAtShorterPrefix() bool { return h.usual > 0 && h.usual < h.reach.Seen }

// countsPrefix reports whether the hit is the best count of a shared prefix: the backend should hold it, and nothing speaks against that.
func (h *hitReader) countsPrefix() bool {
	r := &h.reach
	mayBePartial := h.prefix > 0 && h.usual == 0 && !r.IsFresh
	return r.PrefixHash != 0 && r.Here >= r.Seen && h.cached > 0 && !h.endsAtShorterPrefix() && !mayBePartial
}

// hitHash names the hit's length together with the prompt's first block.
func (h *hitReader) hitHash() uint64 {
	const spread = 0x9e3779b97f4a7c15 // odd, with its bits all over
	return h.reach.FirstHash ^ uint64(h.cached+1)*spread
}

// compare reports whether the hit covers what the chosen backend was believed to hold, and whether it covers all that was sent before.
func (h *hitReader) compare(scale *ruler, end point) (hasHere, hasAll bool) {
	r, density := &h.reach, h.density().Or(1)
	doubt := h.doubt()
	// A fresh prompt was used so lately that no eviction is expected. But media fill a cache faster than the block map knows, and any
	// request may overwrite a slot.
	cannotBeEvicted := h.cached > 0 && r.IsFresh && !h.media && !r.OnSlots
	if h.countsPrefix() || cannotBeEvicted {
		doubt = utmostDoubt
	}
	whole := r.Seen
	if !h.hadRoom && (!r.IsFresh || h.model.CachedAnswer.Or(0) >= minHitShare) { // an eviction takes the answer first
		whole = end.bytes - r.Beyond
	}
	if r.Here >= r.Seen {
		hasAll = h.reaches(scale.tokensAt(whole, density*doubt))
		return hasAll, hasAll
	}
	hasHere = h.reaches(scale.tokensAt(r.Here, density*doubt))
	// An engine may keep more than the map believes, in a tier or in a larger cache. The hit shows that if it is nearer to the end than
	// to Here, or longer than even the densest text up to Here.
	exceedsHere := 2*h.cached > scale.tokensAt(r.Here, density)+end.tokens || h.cached > scale.tokensAt(r.Here, 1.0/textDoubt)
	hasAll = exceedsHere && h.reaches(scale.tokensAt(whole, density*min(doubt, textDoubt)))
	return hasHere || hasAll, hasAll
}

// measureStored is measure for a request whose history the engine has stored. Everything except the request's own messages was sent
// before, to this backend.
func (h *hitReader) measureStored(hit *cacheHit) (hasAll bool) {
	added := float64(h.reach.Added) * h.density().Or(1/h.model.BytesPerToken())
	history, least := h.prompt-int64(added), h.prompt-int64(h.doubt()*added)
	if h.turn > 0 {
		history = h.turn + int64(h.answerShare()*float64(h.answer))
		least = h.turn
		h.counted = densitySample{float64(h.prompt - history), float64(h.reach.Added)}
	}
	if h.reaches(least) {
		hit.keptBytes = math.MaxInt64 // the request's bytes don't include the history
		return true
	}
	hit.known = knownTokens{here: history, seen: history}
	return false
}

// isRewritten reports whether the engine's prompt probably begins differently than last time, although the router's does not. A chat template
// can cause that, and so can new instructions before a stored history. Instructions are also new to a node that has not served the last turn.
func (h *hitReader) isRewritten() bool {
	r := &h.reach
	if r.Added > 0 {
		return r.HasNewHead && (h.turn > 0 || h.model.NewHeads.Or(1) > 0.5)
	}
	// No template explains the loss of a prompt that the mirror has evicted too.
	return 2*r.Here >= r.Seen && h.Backend.ReportsHits() && h.expectation.rewrite.explainsMiss(h.model, h.expectation.followUp)
}

// answerShare returns the share of the previous answer that engines keep. A template that drops the reasoning leaves none of it.
func (h *hitReader) answerShare() float64 { return h.model.CachedAnswer.Or(1) }

// answerTokens returns the length of the previous answer as the client has sent it back.
func (h *hitReader) answerTokens() int64 {
	switch {
	case h.reach.Added > 0:
		return h.answer
	case h.answer > 0:
		return min(h.answer, h.reach.Answer) // a token has at least one byte
	}
	return (h.prompt - h.turn) * h.reach.Answer / max(h.bytes-h.reach.Seen, 1)
}

// noteWholeHit keeps what there is to learn from a hit that covers all that was sent before, which ends at a byte.
func (h *hitReader) noteWholeHit(scale *ruler, end int64, isCounted bool) {
	if h.cached == 0 || h.endsAtShorterPrefix() {
		return
	}
	h.wholeHitEnd = end
	if !isCounted && h.bytes-end >= minSampleBytes {
		h.estimated = scale.splitAt(point{end, h.cached + h.Backend.HitStep()/2})
	}
}

// learn updates the counts and densities with which later responses are judged. hit is the result of judge.
func (h *hitReader) learn(hit *cacheHit) {
	r := &h.reach
	h.learnCachedAnswer()
	h.density().AddRatio(estimate.Ratio, h.counted.tokens, h.counted.per, 1)
	h.density().AddRatio(estimate.Ratio, h.estimated.tokens, h.estimated.per, 1)
	if r.Added > 0 && h.turn > 0 {
		h.model.NewHeads.AddChance(estimate.Ratio, r.HasNewHead)
	}
	if h.wholeHitEnd > 0 && r.PrefixHash != 0 {
		h.issuer.counts.put(r.PrefixHash, max(h.prefix, h.cached), 0)
		h.issuer.counts.put(h.hitHash(), h.wholeHitEnd, 0)
	}
	written := h.prompt + h.timing.outputTokens
	if !h.partial { // the block map lacks a stored history, so each use of one counts
		written -= max(h.cached, hit.known.here)
	}
	h.Backend.CountWritten(written, h.bytes-r.Here)
	if h.extraSequences == 0 { // else the counts may be sums
		h.issuer.counts.put(h.locations.mark, h.prompt, h.timing.outputTokens)
		h.issuer.counts.put(uint64(h.response), h.prompt, h.timing.outputTokens)
	}
}

// learnCachedAnswer learns from a hit on the whole previous turn whether it goes on into the answer. An answer that completes no block
// shows nothing.
func (h *hitReader) learnCachedAnswer() {
	if h.turn == 0 || !h.reach.IsFresh && h.reach.Added == 0 || !h.reaches(h.turn) {
		return
	}
	without, with := h.Backend.LongestHit(h.turn), h.Backend.LongestHit(h.turn+h.answerTokens())
	if with-without >= minAnswerTokens {
		h.model.CachedAnswer.AddChance(estimate.Ratio, h.cached > without)
	}
}

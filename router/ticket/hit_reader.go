package ticket

import (
	"math"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/state/average"
)

// knownTokens is a match.Reach converted to tokens. Only a length that exceeds the cache hit explains a miss, so the
// zero value means that nothing was missed.
//
// A Reach has these positions, in bytes:
//
//	| system prompt | earlier turns        | previous answer | new message |
//	0               Shared    Here         Seen              Seen+Answer   bytes
//
// The chosen backend was expected to have the prompt up to Here, and earlier requests contained it up to Seen. A ruler
// converts these positions to tokens, by interpolating between positions whose token counts an engine has reported.
//
// A hit that is shorter than expected may only show that this conversion was wrong. So the hit is compared with a lower
// bound, which assumes that the rest of the prompt has far more tokens per byte. For example, instructions of 5,000
// bytes and a data record of 4,000 bytes have 3,000 tokens together. If the record is 3 times as dense, the
// instructions have 882 tokens. A hit of 992 tokens therefore counts as complete, although a uniform density would give
// the instructions 1,667 tokens.
type knownTokens struct {
	here     int64 // on the chosen backend, or 0 if the hit covers that prefix
	eligible int64 // on any eligible backend
	mapped   int64 // the part of eligible that the block map still had
	gone     int64 // on a backend that has restarted or was not eligible
	seen     int64 // in any earlier request
	// history is the part of a follow-up that repeats its conversation. It is used if the conversation's beginning has
	// changed.
	history int64
	// tested is the part of seen that tests the block map's estimate. It excludes a shared prefix, which is always
	// cached, so that a hit on it proves nothing.
	tested int64
}

const (
	// textDoubt is the factor by which the rest of a prompt may be denser than expected, as for JSON after prose.
	textDoubt = 3
	// mediaDoubt replaces textDoubt for a prompt with media.
	mediaDoubt = 8
	// utmostDoubt replaces textDoubt where an eviction is implausible. It allows for an image of 16,000 tokens after
	// text.
	utmostDoubt = 16
	// minAnswerTokens is the shortest response that can show whether engines cache their own output.
	minAnswerTokens = 16
	// minSampleBytes is the shortest text whose density is measured.
	minSampleBytes = 64
)

// hitReader compares the engine's token counts for one request with what the router knew about the prompt. Its lengths
// are in tokens, except for usual and wholeHitEnd.
type hitReader struct {
	*Ticket
	prompt, cached int64
	// turn and answer are the lengths of the previous turn's prompt and response. They are 0 unless this node served
	// that turn.
	turn, answer int64
	// prefix is the longest hit seen so far on the prompt's shared prefix. It is 0 if that is unknown, or if the prompt
	// has a previous turn.
	prefix int64
	// usual is the length in bytes of an earlier shared prefix that had the same first block and a hit of exactly the
	// same length, or 0. An eviction usually leaves such a prefix, for example the system prompt.
	usual int64
	// hadRoom is true if the cache cannot have filled up since the prompt's last use.
	hadRoom bool

	// judge sets the remaining fields, and learn reads them.
	//
	// counted and estimated are samples of the new text's density. counted is based on the engine's count of the
	// previous turn, and estimated on the length of the hit.
	counted, estimated densitySample
	// wholeHitEnd is the byte offset at which the hit ends if it covers everything that was sent before, and 0
	// otherwise.
	wholeHitEnd int64
}

// densitySample is the ratio of a number of tokens to a reference length. The zero value means that there is no sample.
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

// reaches reports whether the hit covers a prefix of the given number of tokens, as far as the engine's block size
// allows. A chat template may render the end of a turn differently once the turn is history, so the hit may be shorter
// by 10 %, but by at most minMissTokens.
func (h *hitReader) reaches(tokens int64) bool {
	return h.cached >= h.Backend.LongestHit(tokens-min(tokens/10, minMissTokens))
}

// doubt returns the factor by which the rest of the prompt may be denser than expected.
func (h *hitReader) doubt() float64 {
	switch {
	case h.hadRoom && h.cached > 0:
		return utmostDoubt
	case h.media:
		return mediaDoubt
	}
	return textDoubt
}

// density returns the moving average of the new text's density for this kind of prompt.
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

// judge classifies the response's cache hit. It changes nothing outside the reader.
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

// measure sets hit.keptBytes and hit.known. It returns the results of compare.
func (h *hitReader) measure(hit *cacheHit) (hasHere, hasAll bool) {
	scale := newRuler(point{max(h.bytes, 1), h.prompt})
	end, isCounted := h.findEnd(&scale)
	hasHere, hasAll = h.compare(&scale, end)
	switch {
	case hasAll:
		h.noteWholeHit(&scale, end.bytes, isCounted)
		hit.keptBytes = max(end.bytes, scaled(h.bytes, h.cached, h.prompt))
		end.tokens = h.cached
	case hasHere && h.cached > 0: // the hit gives the number of tokens up to Here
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

// scaled returns length * part / whole, but at most length.
func scaled(length, part, whole int64) int64 {
	return min(int64(float64(length)*float64(part)/float64(max(whole, 1))), length)
}

// measureReach converts the prompt's reach to tokens. end is the end of the previously sent prefix.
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

// findEnd returns the end of the previously sent prefix. isCounted is true if its token count comes from an engine and
// not from interpolation. findEnd adds the counts that engines have reported to scale.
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

// endsAtShorterPrefix reports whether the hit has exactly the length of a known shared prefix that is shorter than the
// previously sent prefix.
func (h *hitReader) endsAtShorterPrefix() bool { return h.usual > 0 && h.usual < h.reach.Seen }

// countsPrefix reports whether the hit is the best available token count for the shared prefix. That is the case if the
// backend should have the prefix cached, and nothing suggests a partial hit.
func (h *hitReader) countsPrefix() bool {
	r := &h.reach
	mayBePartial := h.prefix > 0 && h.usual == 0 && !r.IsFresh
	return r.PrefixHash != 0 && r.Here >= r.Seen && h.cached > 0 && !h.endsAtShorterPrefix() && !mayBePartial
}

// hitHash returns a key for the combination of the prompt's first block and the hit's length.
func (h *hitReader) hitHash() uint64 {
	const spread = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio, as in Fibonacci hashing
	return h.reach.FirstHash ^ uint64(h.cached+1)*spread
}

// compare reports whether the hit covers the prefix that the chosen backend was expected to have (hasHere), and whether
// it covers everything that was sent before (hasAll).
func (h *hitReader) compare(scale *ruler, end point) (hasHere, hasAll bool) {
	r, density := &h.reach, h.density().Or(1)
	doubt := h.doubt()
	// A fresh prompt was used so recently that it should not be evicted. There are two exceptions: media fill a cache
	// faster than the block map assumes, and any request may overwrite a slot.
	cannotBeEvicted := h.cached > 0 && r.IsFresh && !h.media && !r.OnSlots
	if h.countsPrefix() || cannotBeEvicted {
		doubt = utmostDoubt
	}
	whole := r.Seen
	// An eviction removes the previous response first, so the hit must include that response.
	if !h.hadRoom && (!r.IsFresh || h.model.CachedAnswer.Or(0) >= minHitShare) {
		whole = end.bytes - r.Beyond
	}
	if r.Here >= r.Seen {
		hasAll = h.reaches(scale.tokensAt(whole, density*doubt))
		return hasAll, hasAll
	}
	hasHere = h.reaches(scale.tokensAt(r.Here, density*doubt))
	// An engine may have more than the block map assumes, because of CPU offloading or a larger cache. The hit shows
	// this if it ends closer to end than to Here, or if it has more tokens than even the densest text up to Here could
	// have.
	exceedsHere := 2*h.cached > scale.tokensAt(r.Here, density)+end.tokens || h.cached > scale.tokensAt(r.Here, 1.0/textDoubt)
	hasAll = exceedsHere && h.reaches(scale.tokensAt(whole, density*min(doubt, textDoubt)))
	return hasHere || hasAll, hasAll
}

// measureStored replaces measure for a request that continues a history stored in the engine. Everything except the
// request's own messages was sent to this backend before.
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

// isRewritten reports whether the prompt that the engine renders probably begins differently than last time, although
// the router's CBR does not. A chat template can cause this, and so can changed instructions in front of a stored
// history. A node that did not serve the previous turn sees all instructions as changed, so it relies on how often they
// usually change.
func (h *hitReader) isRewritten() bool {
	r := &h.reach
	if r.Added > 0 {
		return r.HasNewHead && (h.turn > 0 || h.model.NewHeads.Or(1) > 0.5)
	}
	// If the mirror has evicted most of the prompt too, the miss is not attributed to the template.
	return 2*r.Here >= r.Seen && h.Backend.ReportsHits() && h.expectation.rewrite.explainsMiss(h.model, h.expectation.followUp)
}

// answerShare returns the fraction of the previous response that is usually cached. It is 0 with a chat template that
// drops the reasoning.
func (h *hitReader) answerShare() float64 { return h.model.CachedAnswer.Or(1) }

// answerTokens returns the length of the previous response, in the form in which the client has sent it back.
func (h *hitReader) answerTokens() int64 {
	switch {
	case h.reach.Added > 0:
		return h.answer
	case h.answer > 0:
		return min(h.answer, h.reach.Answer) // a token has at least one byte
	}
	return (h.prompt - h.turn) * h.reach.Answer / max(h.bytes-h.reach.Seen, 1)
}

// noteWholeHit records for learn that the hit covers the whole previously sent prefix, which ends at the byte offset
// end.
func (h *hitReader) noteWholeHit(scale *ruler, end int64, isCounted bool) {
	if h.cached == 0 || h.endsAtShorterPrefix() {
		return
	}
	h.wholeHitEnd = end
	if !isCounted && h.bytes-end >= minSampleBytes {
		h.estimated = scale.splitAt(point{end, h.cached + h.Backend.HitStep()/2})
	}
}

// learn updates the token counts and densities that are used to classify later responses. hit is the result of judge.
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
	// The block map does not contain a stored history, so such a history counts as written on every use.
	if !h.partial {
		written -= max(h.cached, hit.known.here)
	}
	h.Backend.CountWritten(written, h.bytes-r.Here)
	if h.extraSequences == 0 { // with several sequences, the counts may be sums
		h.issuer.counts.put(h.locations.mark, h.prompt, h.timing.outputTokens)
		h.issuer.counts.put(uint64(h.response), h.prompt, h.timing.outputTokens)
	}
}

// learnCachedAnswer measures whether a hit on the whole previous turn extends into that turn's response. It skips a
// response that completes no cache block, because the hit would then be the same in both cases.
func (h *hitReader) learnCachedAnswer() {
	if h.turn == 0 || !h.reach.IsFresh && h.reach.Added == 0 || !h.reaches(h.turn) {
		return
	}
	without, with := h.Backend.LongestHit(h.turn), h.Backend.LongestHit(h.turn+h.answerTokens())
	if with-without >= minAnswerTokens {
		h.model.CachedAnswer.AddChance(estimate.Ratio, h.cached > without)
	}
}

package ticket

import (
	"kvca/router/fleet"
)

// Account says what became of a prompt's tokens. Cached, New, Evicted, Elsewhere and Lost add up to the prompt.
//
// The engine counts the cached ones. The rest is divided by how far the prompt was known in each place at the decision: see
// match.Reach. Say a prompt has 10,000 tokens. Its engine reports 2,000 as cached, another engine holds 5,000, and the previous
// turn with its answer had 8,000. So 2,000 are cached, 3,000 elsewhere, 3,000 evicted and 2,000 new.
//
// A miss on the chosen backend is an eviction only if its cache may have filled. An engine that has room and lacks a prompt has
// lost it.
//
// A node finds a changed prompt only if it has seen an earlier one, and takes what was evicted before its start for new. A node
// knows only the prompts that it has put into slots itself. In a cluster, whether a shared prefix was in another backend's idle
// slot is therefore an estimate, which is right in the sum and not for each request.
type Account struct {
	// Cached is the engine's count, and New were in no earlier request.
	Cached, New int64
	// Evicted were sent before, and no backend held them any more.
	Evicted int64
	// Elsewhere were on another backend that could have taken the request.
	Elsewhere int64
	// Busy is the part of Elsewhere that the router has knowingly left, because its backends were at work. Forgotten is the part that the
	// block map had dropped, mostly for its TTL. The rest was left for another reason, such as a policy or a zone.
	Busy, Forgotten int64
	// Lost were on a backend that has restarted, was flushed, could not take the request, or lacked them although its cache had room.
	Lost int64
	// Changed is the part of New that repeats an earlier prompt behind a changed beginning. An endless cache misses it too.
	Changed int64
	// Counted says that the engine has reported the cached tokens. Without that, all numbers are 0.
	Counted bool
	// FollowUp says that the conversation's previous turn is known, and Kept that both went to the same backend.
	FollowUp, Kept bool
}

// MissCause says why tokens that were sent before were computed again.
type MissCause string

// The causes, a closed set. Each is named for a member of Account.
const (
	MissEvicted   MissCause = "evicted"
	MissElsewhere MissCause = "elsewhere"
	MissLost      MissCause = "lost"
	MissChanged   MissCause = "changed"
)

// minMissTokens is the least miss that has a cause. Partial blocks explain a smaller one.
const minMissTokens = 256

// Missed returns the tokens that an endless cache would have held, and the engine has computed.
func (a *Account) Missed() int64 { return a.Evicted + a.Elsewhere + a.Lost }

// Tokens returns the tokens of one cause, and 0 for an unknown one.
func (a *Account) Tokens(cause MissCause) int64 {
	switch cause {
	case MissEvicted:
		return a.Evicted
	case MissElsewhere:
		return a.Elsewhere
	case MissLost:
		return a.Lost
	case MissChanged:
		return a.Changed
	}
	return 0
}

// Cause returns the cause with the most tokens, or "" if all causes together have fewer than 256.
func (a *Account) Cause() (main MissCause) {
	if a.Missed()+a.Changed < minMissTokens {
		return ""
	}
	for _, cause := range [...]MissCause{MissEvicted, MissElsewhere, MissLost, MissChanged} {
		if a.Tokens(cause) > a.Tokens(main) {
			main = cause
		}
	}
	return main
}

// Account divides the tokens of the request's prompt. cached is the engine's count, or -1 where it gave none. changed is what a
// change of the conversation's beginning is known to have cost, or 0. Call it once, on the goroutine that has called Observe.
func (t *Ticket) Account(prompt, cached, changed int64) Account {
	if t.Prefill != nil {
		return t.Prefill.Account(prompt, cached, changed)
	}
	a := Account{FollowUp: t.reach.FollowUp, Kept: t.reach.Kept}
	if prompt <= 0 || cached < 0 {
		return a
	}
	a.Counted = true
	a.Cached = min(cached, prompt)
	hit := t.newHitReader(prompt, a.Cached)
	known := hit.read()
	rest := computedPart{at: a.Cached, end: prompt, backend: t.Backend}
	switch r := &t.reach; {
	case hit.isRewritten():
		a.Changed = rest.takeUpTo(known.here)
	case r.OnSlots: // Here is only a guess
	case t.mayHaveFilled() && !t.mayLackCheckpoint():
		a.Evicted = rest.takeUpTo(known.here)
	case r.IsArriving: // an endless cache lacks it too
		rest.takeUpTo(known.here)
	default:
		a.Lost = rest.takeUpTo(known.here)
	}
	mapped, expired := rest.takeUpTo(known.mapped), rest.takeUpTo(known.eligible)
	a.Lost += rest.takeUpTo(known.gone)
	t.addOtherBackends(&a, mapped, expired, rest.takeUpTo(known.seen))
	t.learnLacked(a.Evicted, known.tested)
	a.New = prompt - a.Cached - a.Missed()
	if changed > 0 && t.Rewrite.LostTokens == 0 {
		a.Changed = min(max(a.Changed, changed, rest.takeUpTo(known.history)), a.New) // the node may not have seen the latest turns
	}
	hit.remember()
	t.missedNothing.Store(a.Missed() == 0)
	return a
}

// addOtherBackends adds the missed tokens that the chosen backend was not believed to hold. The block map had some of them on another
// backend, some had expired there, and some it had evicted. A mirror errs where text is unusually dense, so each part is divided as the
// answers of chosen backends have shown.
func (t *Ticket) addOtherBackends(a *Account, mapped, expired, evicted int64) {
	lacked := &t.model.Lacked
	held := func(tokens int64, lacked float64) int64 { return int64(float64(tokens) * (1 - lacked)) }
	known := held(mapped, lacked.Held.Or(0))
	if t.leftBusy {
		a.Busy = known
	}
	a.Forgotten = held(expired, lacked.Expired.Or(0))
	a.Elsewhere = known + a.Forgotten
	if !t.reach.IsEvictedHere && !t.reach.OnSlots {
		a.Elsewhere += held(evicted, lacked.Evicted.Or(1))
	}
	a.Evicted += mapped + expired + evicted - a.Elsewhere
}

// learnLacked learns from a prompt that has returned to its backend, which had evicted so many of the tested tokens.
func (t *Ticket) learnLacked(evicted, tested int64) {
	share := &t.model.Lacked.Held
	switch r := &t.reach; {
	case tested < minMissTokens, r.OnSlots, r.IsEdge: // a prompt at the edge returns more often than others
		return
	case r.IsEvictedHere:
		share = &t.model.Lacked.Evicted
	case r.IsExpiredHere:
		share = &t.model.Lacked.Expired
	case r.Here < r.Seen:
		return
	}
	share.Add(float64(min(evicted, tested)), float64(tested))
}

// mayLackCheckpoint reports whether a miss on the ticket's backend is better explained by a missing checkpoint than by an eviction. A model
// with linear attention or a sliding window resumes only where it has kept its state, and keeps none where two prompts will part.
func (t *Ticket) mayLackCheckpoint() bool {
	return t.Backend.Described().Layout.Checkpoints && t.reach.IsFresh && t.reach.TurnHash == 0 && t.reach.Added == 0
}

// computedPart hands out the tokens that a backend has computed, from the end of its hit on.
type computedPart struct {
	at, end int64
	backend *fleet.Backend
}

// takeUpTo returns the tokens that a hit on a prefix of that length would have saved, and no earlier call has taken.
func (p *computedPart) takeUpTo(tokens int64) int64 {
	from := p.at
	p.at = min(max(from, p.backend.LongestHit(tokens)), p.end)
	return p.at - from
}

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
	// spreadMargin is by how much a text may exceed the densest of the latest ones.
	spreadMargin = 1.25
	// commonMisses is the share of misses from which a short hit gets no benefit of the doubt.
	commonMisses = 0.4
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
}

func (t *Ticket) newHitReader(prompt, cached int64) hitReader {
	h := hitReader{Ticket: t, prompt: prompt, cached: cached}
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
	if !h.mayHaveFilled() {
		return utmostDoubt
	}
	d := h.density()
	spread := min(spreadMargin*d.Spread.Or(h.firstDoubt()), h.firstDoubt())
	// Where counted turns often miss, a short hit is more likely an eviction too.
	return 1 + (spread-1)*max(1-d.Misses.Or(0)/commonMisses, 0)
}

// firstDoubt is doubt until prompts like this one have shown that they vary less.
func (h *hitReader) firstDoubt() float64 {
	if h.media {
		return mediaDoubt
	}
	return textDoubt
}

// mayHaveFilled reports whether the backend may have evicted anything yet.
func (t *Ticket) mayHaveFilled() bool {
	return t.Backend.MayHaveFilled(t.issuer.tables.Loads.NodeCount())
}

// density returns what is learned of the new text in prompts like this one.
func (h *hitReader) density() *fleet.Density {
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

// read returns the lengths of the reach, and learns from the hit.
func (h *hitReader) read() knownTokens {
	r := &h.reach
	h.learnCachedAnswer()
	if r.Added > 0 {
		return h.readStored()
	}
	scale := newRuler(point{max(h.bytes, 1), h.prompt})
	end, isCounted := h.findEnd(&scale)
	hasHere, hasAll := h.judge(&scale, end)
	switch {
	case hasAll:
		h.learnFromWholeHit(&scale, end.bytes, isCounted)
		end.tokens = h.cached
	case hasHere && h.cached > 0: // the hit has counted the tokens up to Here
		isNewPoint := scale.add(point{r.Here, h.cached})
		if isNewPoint && !isCounted {
			end.tokens = scale.tokensAt(end.bytes, h.density().Mean.Or(1))
		}
	}
	scale.add(end)
	return h.measureReach(&scale, end, hasHere)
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
			h.learnCounted(scale.splitAt(end))
		}
		scale.add(point{r.Seen, h.turn})
		scale.add(end)
		return end, true
	case h.prefix > 0 && !h.countsPrefix():
		end.tokens = h.prefix
		scale.add(point{r.Seen, h.prefix})
		return end, true
	}
	end.tokens = scale.tokensAt(end.bytes, h.density().Mean.Or(1))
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

// judge reports whether the hit covers what the chosen backend was believed to hold, and whether it covers all that was sent before.
func (h *hitReader) judge(scale *ruler, end point) (hasHere, hasAll bool) {
	r, density := &h.reach, h.density().Mean.Or(1)
	doubt := h.doubt()
	// A fresh prompt was used so lately that no eviction is expected. But media fill a cache faster than the block map knows, and any
	// request may overwrite a slot.
	cannotBeEvicted := h.cached > 0 && r.IsFresh && !h.media && !r.OnSlots
	if h.countsPrefix() || cannotBeEvicted {
		doubt = utmostDoubt
	}
	whole := r.Seen
	if h.mayHaveFilled() && (!r.IsFresh || h.model.CachedAnswer.Or(0) >= fleet.MinHitShare) { // an eviction takes the answer first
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

// readStored is read for a request whose history the engine has stored. All but the request's own messages was sent before, to this backend.
func (h *hitReader) readStored() knownTokens {
	added := float64(h.reach.Added) * h.density().Mean.Or(1/h.model.BytesPerToken())
	history, least := h.prompt-int64(added), h.prompt-int64(h.doubt()*added)
	if h.turn > 0 {
		history = h.turn + int64(h.answerShare()*float64(h.answer))
		least = h.turn
		h.model.NewHeads.AddChance(h.reach.HasNewHead)
		h.learnCounted(float64(h.prompt-history), float64(h.reach.Added))
	}
	if !h.reaches(least) {
		return knownTokens{here: history, seen: history}
	}
	return knownTokens{}
}

// isRewritten reports whether the engine's prompt begins differently than last time, although the router's does not. A chat template can
// cause that, and so can new instructions before a stored history. Instructions are also new to a node that has not served the last turn.
func (h *hitReader) isRewritten() bool {
	r := &h.reach
	return h.Rewrite.LostTokens > 0 || r.Added > 0 && r.HasNewHead && (h.turn > 0 || h.model.NewHeads.Or(1) > 0.5)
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

// learnFromWholeHit learns from a hit that covers all that was sent before, which ends at a byte.
func (h *hitReader) learnFromWholeHit(scale *ruler, end int64, isCounted bool) {
	if h.cached == 0 || h.endsAtShorterPrefix() {
		return
	}
	if h.reach.PrefixHash != 0 {
		h.issuer.counts.put(h.reach.PrefixHash, max(h.prefix, h.cached), 0)
		h.issuer.counts.put(h.hitHash(), end, 0)
	}
	if !isCounted && h.bytes-end >= minSampleBytes {
		h.density().Mean.Add(scale.splitAt(point{end, h.cached + h.Backend.HitStep()/2}))
	}
}

// learnCounted learns from the counted tokens of a follow-up's new text. Only such counts show how far densities spread, since a hit is
// called whole by that spread.
func (h *hitReader) learnCounted(tokens, per float64) {
	if d := h.density(); tokens > 0 && per > 0 {
		d.Mean.Add(tokens, per)
		d.Spread.Add(tokens/per/d.Mean.Or(1), h.firstDoubt())
		if r := &h.reach; (r.Added > 0 || r.Here >= r.Seen) && !h.isRewritten() { // a hit was expected
			d.Misses.AddChance(!h.reaches(h.turn))
		}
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
		h.model.CachedAnswer.AddChance(h.cached > without)
	}
}

// remember keeps the engine's counts for the conversation's next turn.
func (h *hitReader) remember() {
	h.Backend.CountWritten(h.prompt - h.cached + h.timing.outputTokens)
	if h.extraSequences == 0 { // else the counts may be sums
		h.issuer.counts.put(h.locations.mark, h.prompt, h.timing.outputTokens)
		h.issuer.counts.put(uint64(h.response), h.prompt, h.timing.outputTokens)
	}
}

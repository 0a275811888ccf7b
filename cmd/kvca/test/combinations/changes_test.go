package combinations

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	trialGroup = "next"
	chatHeader = "X-Chat-Id"
	updating   = "updating"
)

// drawGroups puts some engines into a canary group. A group with a share of 0 does not take over
// requests that the other group has rejected. So the shares 0 and 100 are only drawn for runs in
// which no engine has a reason to reject a request.
func drawGroups(s *scenario, d dice) {
	for i, e := range s.engines {
		if i == 0 || d.chance(0.3) {
			e.keys["group"] = trialGroup
		}
	}
	shares := []int{10, 50, 90}
	if !slices.ContainsFunc(s.features, func(name string) bool {
		return strings.HasPrefix(name, "engine-") || slices.Contains([]string{"outage", "contexts", "short-context", "short-fallback", "missing-path", "fallback", "roles"}, name)
	}) {
		shares = append(shares, 0, 100)
	}
	s.settings["group-share"] = []string{fmt.Sprint(trialGroup, "=", oneOf(d, shares...))}
	s.settings["session-header"] = []string{chatHeader}
	s.start(d, (*world).talkInTrial)
	s.start(d, (*world).talkBehindExamples)
}

// talkInTrial runs conversations whose turns go through random nodes and entry points, and checks
// that each stays in one group. Some conversations have no session ID. The others send their ID in
// the --session-header, and change their first message in every turn.
func (w *world) talkInTrial(d dice) {
	w.repeat(d, 2*time.Second, func(d dice) {
		turns, named := []string{d.words(d.between(20, 2000))}, d.chance(0.3)
		var sent []*request
		for range 3 {
			turns = append(turns, "fine", d.words(100))
			r := w.newRequest(d)
			r.model = mainModel
			sent = append(sent, r)
			r.tenant = sent[0].tenant
			if named {
				r.header.Set(chatHeader, fmt.Sprint("chat-", sent[0].number))
				turns[0] = d.words(100)
			}
			r.setPrompt(d, chatAPI, turns, nil)
			w.send(d, r)
		}
		w.locked(func() { w.checkOneGroup(sent) })
	})
}

// talkBehindExamples simulates an application that puts the same few-shot examples before each
// user's text. The nodes learn that pattern from its first requests. A node that has just started
// or was disconnected may not know the pattern yet, so the check is skipped after a node change.
func (w *world) talkBehindExamples(d dice) {
	examples := []string{d.words(50), "yes", d.words(50), "no"}
	var first *request
	ask := func(d dice, turns []string) *request {
		r := w.newRequest(d)
		first = cmp.Or(first, r)
		r.model, r.tenant = mainModel, first.tenant
		r.setPrompt(d, chatAPI, turns, nil)
		w.send(d, r)
		turns[len(turns)-1] += fmt.Sprintf(" #%d#", r.number)
		return r
	}
	for answered, end := 0, w.now()+busyTime/2; answered < 4*w.nodes; time.Sleep(100 * time.Millisecond) {
		if w.now() > end {
			return
		}
		if ask(d, slices.Concat(examples, []string{d.words(20)})).status == http.StatusOK {
			answered++
		}
	}
	for end := w.now() + busyTime/2; w.now() < end; time.Sleep(2 * time.Second) {
		turns := slices.Concat(examples, []string{d.words(20)})
		sent := []*request{ask(d, turns)}
		sent = append(sent, ask(d, append(turns, "fine", d.words(20))))
		w.locked(func() {
			if !w.nodeChanged(span{0, w.now()}) {
				w.checkOneGroup(sent)
			}
		})
	}
}

// checkOneGroup checks that all turns went to the same group. It skips the check if one of the
// groups had no engine that was healthy and able to serve the turns.
func (w *world) checkOneGroup(turns []*request) {
	whole := span{turns[0].from, w.now()}.widened(recoveryTime, 0)
	hasSoundEngine := map[any]bool{}
	for _, e := range w.fleet {
		if e.model != mainModel {
			continue
		}
		if e.role != "" {
			return
		}
		side := e.keys["group"]
		hasSoundEngine[side] = hasSoundEngine[side] || e.fits(turns[len(turns)-1]) && !w.hadIncident(e.id, whole)
	}
	if slices.Contains(slices.Collect(maps.Values(hasSoundEngine)), false) {
		return
	}
	groups := map[any]bool{}
	for _, r := range turns {
		for _, v := range r.visits {
			if v.engine.model == mainModel {
				groups[v.engine.keys["group"]] = true
			}
		}
	}
	w.expect(promiseSide, len(groups) <= 1, "%v", turns)
}

// updateWeights updates vLLM's weights as an RL trainer does, with commands through random nodes.
// The update may take longer than --lost-after.
func (w *world) updateWeights(d dice) {
	time.Sleep(d.duration(time.Second, busyTime/2))
	if w.has("sglang") {
		return
	}
	takes := time.Duration(oneOf(d, 500, 20_000, 70_000)) * time.Millisecond
	update := fmt.Sprintf(`{"update_info":{"sim_delay_ms":%d}}`, takes.Milliseconds())
	steps := func() {
		began := w.now()
		if _, paused := w.command(d, "/pause?mode=keep&model="+mainModel, ""); paused {
			if _, updated := w.command(d, "/update_weights?model="+mainModel, update); !updated {
				time.Sleep(takes) // the engines continue an update even if the node that sent it has stopped
			}
		}
		_, resumed := w.command(d, "/resume?model="+mainModel, "")
		for _, e := range w.fleet {
			if e.model != mainModel || resumed && !w.hadFault(e, began) {
				continue
			}
			// The engine may have missed the resume command, or may receive the pause late.
			w.await(time.Hour, func() bool { return !e.busy.Load() })
			time.Sleep(time.Second)
			e.order(http.MethodPost, "/resume", "")
		}
	}
	for _, e := range w.fleet {
		if inner := steps; e.model == mainModel {
			steps = func() { w.during(updating, e.id, inner) }
		}
	}
	steps()
}

// hadFault reports whether the engine has had an incident other than a weight update since the
// given time.
func (w *world) hadFault(e *engineHost, since time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.incidents, func(i *incident) bool { return i.host == e.id && i.what != updating && i.to >= since })
}

// checkUpdates checks that no request was ended as stalled on an engine whose only incidents were
// weight updates. A node that starts during an update may not know of it, so that case is exempt.
func (w *world) checkUpdates() {
	for _, r := range w.requests {
		if len(r.visits) == 0 {
			continue
		}
		e := r.visits[len(r.visits)-1].engine
		otherCause := slices.ContainsFunc(w.incidents, func(i *incident) bool {
			if i.what == updating {
				return i.overlaps(r.span) && w.nodeChanged(span{min(i.from, r.from), r.to})
			}
			return (i.host == e.id || e.role != "") && i.overlaps(r.widened(recoveryTime, 0))
		})
		if w.hadIncident(e.id, r.span, updating) && !otherCause {
			w.expect(promiseUpdate, !bytes.Contains(r.answer, []byte("makes no progress")), "%v", r)
		}
	}
}

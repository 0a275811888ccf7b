package combinations

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
)

// shortModel is a first fallback, which takes only some of the prompts. No client asks for it.
const shortModel = "short"

// drawContexts gives each engine one of three contexts. Questions have up to 3,300 tokens, and agents up to about 6,000.
func drawContexts(s *scenario, d dice) {
	for _, e := range s.engines {
		e.context = oneOf(d, 1000, 3000, cacheTokens)
	}
}

// drawShortFallback puts a model with a short context before the main model's other fallback.
func drawShortFallback(s *scenario, d dice) {
	s.addSpareModel(d)
	s.addEngine(shortModel).context = oneOf(d, 500, 1000, 2000)
	others, _ := s.settings["fallback"].([]string)
	if len(others) == 0 {
		others = []string{mainModel + "=" + spareModel}
	}
	s.settings["fallback"] = append([]string{mainModel + "=" + shortModel}, others...)
}

// mayCrossVocabulary reports whether a request may go to a fallback, as far as its token ids decide that.
func (w *world) mayCrossVocabulary(r *request, model, other string) bool {
	pairs, _ := w.settings["same-vocabulary"].([]string)
	return r.path != "/tokenize" || slices.Contains(pairs, model+"="+other) || slices.Contains(pairs, other+"="+model)
}

var maxTokensMember = regexp.MustCompile(`"max_(?:output_)?tokens":(\d+)`)

// maxTokens is the request's limit on its answer, which engines count against their context; 0 for none.
func (r *request) maxTokens() int {
	match := maxTokensMember.FindSubmatch(r.body)
	if match == nil {
		return 0
	}
	tokens, _ := strconv.Atoi(string(match[1])) // digits
	return tokens
}

var tooLongText = anyOf(`maximum context length`, `longer than the`, `context_length_exceeded`)

// checkLength judges a request that an engine has refused for its length, or that has left its model.
func (w *world) checkLength(r *request) {
	model := w.realModel(r.model)
	for _, v := range r.visits {
		if r.path == "/tokenize" && !v.engine.serves(model) {
			w.expect(promiseRights, w.mayCrossVocabulary(r, model, v.engine.model), "token ids have left their vocabulary: %v", r)
		}
	}
	wasRefused := slices.ContainsFunc(r.visits, func(v *visit) bool { return tooLongText.Match(v.answer) })
	if !wasRefused || r.pinned || r.left() {
		return
	}
	// Behind Envoy, a request stays at the engine that it has reached.
	if r.entryPoint == viaPicker && r.visits[0].engine.serves(model) {
		return
	}
	unlisted := slices.DeleteFunc(slices.Clone(w.fleet), func(e *engineHost) bool { return !w.mayBeUnknown(e, r) })
	wasTold := r.status < http.StatusInternalServerError && tooLongText.Match(r.answer)
	w.expect(promiseLength, !wasTold || !w.canServe(r, model, unlisted), "%v", r)
}

// mayBeUnknown reports whether the request's node may not know an engine's context: the engine joins or leaves the fleet, or the
// node has started while the engine was down.
func (w *world) mayBeUnknown(e *engineHost, r *request) bool {
	sinceStart := span{0, r.to}
	return e.addedLater || e.removed || w.nodeChanged(sinceStart) && w.hadIncident(e.id, sinceStart)
}

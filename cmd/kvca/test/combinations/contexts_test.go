package combinations

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
)

// shortModel is a first fallback model whose context is too short for some prompts. No client
// requests it directly.
const shortModel = "short"

// drawContexts gives each engine one of three context lengths. Single prompts have up to 3,300
// tokens, and agents' prompts up to about 6,000.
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

// mayCrossVocabulary reports whether --same-vocabulary lets a request go to a fallback model. Only
// requests that deal in token IDs are restricted.
func (w *world) mayCrossVocabulary(r *request, model, other string) bool {
	pairs, _ := w.settings["same-vocabulary"].([]string)
	return r.path != "/tokenize" || slices.Contains(pairs, model+"="+other) || slices.Contains(pairs, other+"="+model)
}

var maxTokensMember = regexp.MustCompile(`"max_(?:output_)?tokens":(\d+)`)

// maxTokens returns the request's output limit, or 0 if it has none. Engines count the limit
// against their context length.
func (r *request) maxTokens() int {
	match := maxTokensMember.FindSubmatch(r.body)
	if match == nil {
		return 0
	}
	tokens, _ := strconv.Atoi(string(match[1])) // the pattern matches only digits
	return tokens
}

var tooLongText = anyOf(`maximum context length`, `longer than the`, `context_length_exceeded`)

// checkLength checks that a client is not told that its prompt is too long while an engine of its
// model could take it. It also checks that token IDs don't come from another vocabulary.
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
	// With the picker, Envoy does not retry such a request on another engine.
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

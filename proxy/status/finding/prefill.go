package finding

import (
	"fmt"
	"slices"

	"kvca/proxy/status/backendstats"
	"kvca/router/fleet"
)

const (
	// minUnsplittable is how many requests of a minute must have had an obstacle.
	minUnsplittable = 10
	// minUnsplittableShare is their least share of the model's responses.
	minUnsplittableShare = 0.9
	// maxIdlePrefillShare is the share of the model's prompt tokens up to which its prefill engines
	// count as idle. A monitor's test requests may still be disaggregated.
	maxIdlePrefillShare = 0.05
)

func isPrefill(b Backend) bool {
	return b.Role == fleet.RolePrefill.String() && len(b.RoleWaitsFor) == 0
}

func idlePrefills(f *Fleet) (found []Finding) {
	var models []string
	for _, b := range f.Backends {
		if isPrefill(b) && b.Health == "healthy" && len(b.BaseModels) > 0 {
			// There is one finding for a model with several names.
			models = append(models, slices.Min(b.BaseModels))
		}
	}
	slices.Sort(models)
	for _, model := range slices.Compact(models) {
		t := prefillTrafficOf(f, model)
		if !t.isIdle() {
			continue
		}
		found = append(found, Finding{
			Kind: IdlePrefill, Model: model,
			Problem: fmt.Sprintf("The prefill engines of %s are idle: %d of the last minute's %d requests can't be disaggregated, because of %s.",
				model, t.unsplittable, t.answers, t.obstacle),
			Cost:   fmt.Sprintf("The other engines compute those prompts and pause their responses to do so, while %s could help.", listSome(t.prefills)),
			Advice: "Send requests that can be disaggregated, or run the prefill engines as ordinary ones, without that role.",
		})
	}
	return found
}

// prefillTraffic is the last minute of one model's backends.
type prefillTraffic struct {
	prefills []string
	// unsplittable omits the requests that a prefill engine has served alone.
	answers, unsplittable int64
	tokens, prefillTokens int64  // of prompts
	obstacle              string // at the backend with the most unsplittable requests
}

func prefillTrafficOf(f *Fleet, model string) (t prefillTraffic) {
	var most int64
	for _, b := range f.Backends {
		if !slices.Contains(b.BaseModels, model) {
			continue
		}
		t.tokens += b.Minute[backendstats.SentTokens]
		if isPrefill(b) {
			t.prefills = append(t.prefills, b.ID)
			t.prefillTokens += b.Minute[backendstats.SentTokens]
			continue
		}
		unsplittable := b.Minute[backendstats.UnsplittableAnswers]
		t.answers += b.Minute[backendstats.Answers]
		t.unsplittable += unsplittable
		if unsplittable > most {
			most = unsplittable
			t.obstacle = f.SplitObstacles[b.ID]
		}
	}
	return t
}

func (t *prefillTraffic) isIdle() bool {
	return t.obstacle != "" && t.unsplittable >= minUnsplittable &&
		float64(t.unsplittable) >= minUnsplittableShare*float64(t.answers) &&
		float64(t.prefillTokens) <= maxIdlePrefillShare*float64(t.tokens)
}

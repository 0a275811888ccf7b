package clusterstatus

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/ticket"
)

const (
	// A cause gets a remedy from minRemedyShare of a model's prompt tokens on.
	minRemedyShare = 0.05
	// minJudgedTokens is the least number of tokens that gets a remedy, and the least traffic that
	// gets shares.
	minJudgedTokens = 2000
	// minShownShare is the least share that rounds to 1 %.
	minShownShare = 0.005
)

// missWords has the words for each part of the missed tokens.
var missWords = [...]struct {
	cause ticket.MissCause
	words string
}{{ticket.MissEvicted, "evicted"}, {ticket.MissElsewhere, "on another engine"}, {ticket.MissLost, "lost by an engine"}}

// DescribeCache puts each model's sums into words, and adds the remedies.
//
// Engines count only the cached tokens, so the causes are estimates. A short hit is not a miss if
// dense text, images or the engine's blocks explain it. While no prompt hits at all, missed prose
// before JSON or images counts too high. A stored history, as with previous_response_id, counts as
// sent before. A stopped node's counts leave all totals.
func (s *Sources) DescribeCache(o *accounting.CacheOverview) {
	for i := range o.Models {
		m := &o.Models[i]
		m.Text = describeSums(&m.CacheSums)
		account := m.Account()
		least := max(int64(minRemedyShare*float64(m.PromptTokens)), minJudgedTokens)
		if o.CoveredS < o.WindowS && account.New >= least {
			m.Text += fmt.Sprintf(" KVCA started %v ago, and counts prompts from before its start as new.", time.Duration(o.CoveredS)*time.Second)
		}
		for _, cause := range largeCauses(&account, least) {
			if text := s.remedy(m.Model, cause, &account); text != "" {
				m.Remedies = append(m.Remedies, accounting.Remedy{Cause: cause, Text: text})
			}
		}
	}
}

// describeSums returns a model's line, such as "74 % of prompt tokens cached, of 91 % that the
// traffic allows. Missed: 17 % evicted."
func describeSums(s *accounting.CacheSums) string {
	a := s.Account()
	if !a.Counted {
		const unreported = "Its engines report no cached tokens."
		if s.FollowUps == 0 {
			return unreported
		}
		return fmt.Sprintf("%d of %d follow-ups went to the engine of their previous request. %s", s.FollowUpsKept, s.FollowUps, unreported)
	}
	if s.PromptTokens < minJudgedTokens && s.UnreportedTokens < minJudgedTokens {
		return fmt.Sprintf("Too little traffic to judge: %d of %d prompt tokens cached.", a.Cached, s.PromptTokens)
	}
	share := func(tokens int64) float64 { return float64(tokens) / float64(s.PromptTokens) }
	text := fmt.Sprintf("%.0f %% of prompt tokens cached, of %.0f %% that the traffic allows.", 100*share(a.Cached), 100*share(a.Cached+a.Missed()))
	if share(a.Cached+a.Missed()) <= minShownShare {
		text = fmt.Sprintf("Too few prompts share a prefix with an earlier one to judge the caches: %d of %d prompt tokens cached.", a.Cached, s.PromptTokens)
	}
	var missed []string
	for _, m := range missWords {
		if part := share(a.Tokens(m.cause)); part > minShownShare {
			missed = append(missed, fmt.Sprintf("%.0f %% %s", 100*part, m.words))
		}
	}
	if len(missed) > 0 {
		text += " Missed: " + strings.Join(missed, ", ") + "."
	}
	if share(a.Changed) > minShownShare {
		text += fmt.Sprintf(" Changed prompts cost another %.0f %%.", 100*share(a.Changed))
	}
	if left := float64(s.UnreportedTokens) / float64(s.PromptTokens+s.UnreportedTokens); left >= minRemedyShare {
		text += fmt.Sprintf(" That leaves out %.0f %% of the traffic, whose responses had no count of cached tokens.", 100*left)
	}
	return text
}

// largeCauses returns the causes with at least least tokens, the largest first.
func largeCauses(a *ticket.Account, least int64) []ticket.MissCause {
	causes := []ticket.MissCause{ticket.MissEvicted, ticket.MissElsewhere, ticket.MissLost, ticket.MissChanged}
	slices.SortStableFunc(causes, func(x, y ticket.MissCause) int { return cmp.Compare(a.Tokens(y), a.Tokens(x)) })
	return slices.DeleteFunc(causes, func(c ticket.MissCause) bool { return a.Tokens(c) < least })
}

// remedy says what to do about one cause of a model's account, the cheapest step first. It returns
// "" if nothing would help.
func (s *Sources) remedy(model string, cause ticket.MissCause, a *ticket.Account) (text string) {
	const hasRoom = "The engines miss prompts although their caches have room. "
	members, _ := s.Pool.Model(model)
	switch policy := s.Router.PolicyOf(model); {
	case cause == ticket.MissChanged:
		return "Tools, system text or reasoning change from one request to the next. Remove a line such as a time stamp with --drop-system-line, or move what changes into the last message."
	case cause == ticket.MissLost && s.hasCache(model, members, fleet.CacheCheckpoints):
		text = hasRoom + "This model resumes a prompt only at checkpoints, so check the engines' prefix caching settings and version. Engines that restarted or were flushed count here too."
	case cause == ticket.MissLost:
		text = hasRoom + "They may have restarted, been flushed or drained, or had traffic that bypasses KVCA. Unless that was planned, look at their health and their logs."
	case cause == ticket.MissElsewhere && 2*a.Forgotten > a.Elsewhere:
		return "KVCA had forgotten which engines had cached these prompts. Restart it with a longer --ttl if users pause for longer than that, or else with a larger --max-index-bytes."
	case policy != "cost" && len(members) > 1:
		return fmt.Sprintf("The policy %s does not weigh a cached prompt against load. Use --policy cost.", policy)
	case cause == ticket.MissElsewhere && 2*a.Busy > a.Elsewhere:
		return "The engines that had cached these prompts were busy, so computing them again was quicker. To save that work, let the engines share a KV store."
	case cause == ticket.MissElsewhere: // such as a zone, or the first copies of a shared prompt
		return ""
	default:
		text = s.evictionRemedy(model, members, a)
	}
	if a.Cached == 0 {
		text = strings.TrimSpace("No response had a cached token, so first check that the engines cache prefixes and report it. " + text)
	}
	return text
}

// hasCache reports whether one of a model's backends has that kind of cache.
func (s *Sources) hasCache(model string, members []*fleet.Backend, kind fleet.CacheKind) bool {
	return slices.ContainsFunc(members, func(b *fleet.Backend) bool { return s.Router.Capacity(b, model).Kind.Value == kind })
}

// hasInferredTier reports whether only hits suggest that one of a model's backends has an offloaded
// KV cache. Chance hits can do that for a moment.
func (s *Sources) hasInferredTier(model string, members []*fleet.Backend) bool {
	inferred := fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromTraffic}
	return slices.ContainsFunc(members, func(b *fleet.Backend) bool { return s.Router.Capacity(b, model).Kind == inferred })
}

// evictionRemedy is remedy for evicted tokens. members are the model's backends.
func (s *Sources) evictionRemedy(model string, members []*fleet.Backend, a *ticket.Account) string {
	isScattered := 2*a.Elsewhere > a.Evicted // more engines would scatter the prompts further
	orEngines := ", or add engines."
	if isScattered {
		orEngines = "."
	}
	step := "Turn on CPU offloading in the engines" + orEngines
	switch {
	case s.hasCache(model, members, fleet.CacheSlots):
		return "Conversations overwrite each other's slots. Restart the servers with more: --parallel or --cache-ram for llama.cpp, OLLAMA_NUM_PARALLEL for Ollama. Or add servers."
	case s.hasInferredTier(model, members):
		step = "Turn on or enlarge CPU offloading in the engines" + orEngines
	case s.hasCache(model, members, fleet.CacheTiers):
		step = "Enlarge the engines' CPU cache" + orEngines
	case s.hasCache(model, members, fleet.CacheCheckpoints) && isScattered:
		return ""
	case s.hasCache(model, members, fleet.CacheCheckpoints):
		step = "Add engines. This model resumes a prompt only at checkpoints, so some misses remain with any cache size."
	}
	if o := s.Router.Overload(model); o.Overloaded {
		if advice := AdviceToHoldMore(s.SessionWait, s.MaxActive, s.Router.Turns(model), o.HoldingPays); advice != "" {
			step = "First use session admission: " + advice + ". " + step
		}
	}
	return "The caches are too small for this traffic. " + step
}

// AdviceToHoldMore names the settings with which more of a model's sessions would go through
// session admission, each with its condition. It is for a node with those values of --session-wait
// and --max-active, and "" if no setting would queue more sessions, or if queuing does not pay.
// holdingPays is this node's estimate, which counts only until session admission begins. From then
// on, the cache reservations of all nodes decide.
func AdviceToHoldMore(sessionWait time.Duration, maxActive int, turns place.Turns, holdingPays bool) string {
	const stateTimeout = "--client-timeout 10m, or a tenant's client_timeout, if those clients and all proxies in front wait that long for a first token"
	holdAll := "--session-wait 4m"
	if maxActive == 0 {
		holdAll += " --max-active auto --queue-wait 10m"
	}
	holdAll = "; for requests other than agents' streams, set " + holdAll + " if all clients wait that long"
	switch isAuto := sessionWait == router.AutoSessionWait; {
	case !holdingPays && !turns.Active:
		return ""
	case sessionWait == 0:
		return "set --session-wait auto, and also " + stateTimeout + holdAll
	case isAuto && turns.DurationHoldsMore:
		return "set " + stateTimeout + holdAll
	case isAuto && turns.HoldsAreShort:
		return "set " + stateTimeout
	}
	return ""
}

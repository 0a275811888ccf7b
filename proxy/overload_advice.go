package proxy

import (
	"fmt"
	"time"
)

const (
	// cutShortMemory is for how long a turn that was served without a place explains an overload.
	cutShortMemory = 3 * time.Minute
	// Each turn that is served at the limit costs a whole prefill. The limit that is advised leaves the engines one
	// part in advisedPrefills of their time for that.
	advisedPrefills = 4
)

// overloadAdvice says what to do about a model whose prompts are computed again and again. It is empty
// while its sessions have only begun to take turns, which ends that. holdingPays is that of router.Overload.
func (p *Proxy) overloadAdvice(model string, holdingPays bool) string {
	wait, pool := p.config().SessionWait, p.env.Pool.SlotSharing(model).Pool
	members, _ := p.env.Pool.Model(pool)
	lastAtLimit, lastFull := p.env.Waiting.ServedWithoutPlace()
	switch policy := p.env.Router.PolicyOf(model); {
	case time.Since(lastFull) < cutShortMemory:
		return fmt.Sprintf("turns are served at once because this node holds all that it may, %d turns or bodies of a quarter of --body-budget: raise --body-budget, or add nodes or engines", maxHeldTurns)
	case policy != "cost":
		return fmt.Sprintf("use --policy cost in place of %s, with --session-wait, or add engines", policy)
	case wait == 0 && !holdingPays: // with the flag, the places of all nodes tell
		return "add engines or cache: sessions pause for too long against the time of a prefill, so holding their turns would not raise throughput"
	case wait == 0:
		return "set --session-wait so that sessions take turns, or add engines"
	case time.Since(lastAtLimit) < cutShortMemory:
		enough := max(advisedPrefills*p.env.Router.WaitersPrefill(pool, members), 2*wait).Round(time.Second)
		return fmt.Sprintf("a wait of %v is too short for this load, so turns are served before they have a place: raise --session-wait to %v if clients wait that long, or add engines", wait, enough)
	case !p.env.Router.CanHold(pool, members):
		return "--session-wait holds nothing, because the size of a cache is unknown or sessions pause for long: set the backends' cache_tokens, or add engines"
	}
	return ""
}

package plan

import (
	"slices"
	"time"

	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Demand describes the request for a scheduler, which sees neither its prompt nor the block map. The size is not set under a number.
// Where the engines' layouts differ, the need is the largest. Call LookUp first, and only Close, ReadEngines or ReadFavorites afterwards.
func (p *Plan) Demand(histories *query.Histories) (d *admission.Demand, size room.Size) {
	m := p.Query.Estimates
	d = &admission.Demand{MaySplit: len(p.Eligible.Groups) > 0}
	if p.Fleet.MaxActive() <= 0 {
		size = histories.SizeOf(p.Query)
		size.IsLenient = !p.Fleet.IsAuto()
		var layout room.Layout
		d.Need = size.NeedOn(layout)
		for _, b := range p.Eligible.Backends {
			if next := b.RoomLayout(); next != layout {
				layout = next
				n := size.NeedOn(layout)
				d.Need.Prompt = max(d.Need.Prompt, n.Prompt)
				d.Need.Answer = max(d.Need.Answer, n.Answer)
			}
		}
		d.Need.IsAgent = p.Query.Session.Agent
		d.Prefixes = p.findPrefixes(&size)
	}
	d.Need.Length = room.Length(p.Query.Bytes)
	d.Homes, d.Need.Prefill = p.findHomes(m)
	return d, size
}

// findHomes returns the eligible backends on which the request would start sooner than on the others, and its prefill on those others. It
// looks at one backend more than there may be homes, and the last of those stands for all others.
func (p *Plan) findHomes(m *fleet.Model) (homes []queuemsg.Home, elsewhere int64) {
	if len(p.Eligible.Backends) == 0 || p.Match.Longest == 0 && !p.Eligible.Slotted && p.Query.Adapter == 0 {
		return nil, p.Query.Bytes
	}
	if policy.IsByCost(p.Policy) && (p.Eligible.Slotted || p.Query.Adapter != 0) {
		p.Offer.PriceOnly(&p.Eligible, &p.Match) // for what has to be loaded
	}
	soonest := p.findSoonest(m, make([]start, 0, queuemsg.MaxHomes+2))
	last := soonest[len(soonest)-1]
	for _, s := range soonest {
		i := s.index
		saves := time.Duration((last.seconds - s.seconds) * float64(time.Second))
		if saves <= 0 {
			break
		}
		if !p.Policy.UsesPrompt() {
			saves = 0
		}
		homes = append(homes, queuemsg.Home{Key: p.Eligible.Backends[i].GrantKey(), Prefill: p.Match.NovelOn(i), Saves: saves})
	}
	return homes, p.Match.NovelOn(last.index)
}

// start is an eligible backend with its startSeconds.
type start struct {
	index   int
	seconds float64
}

// findSoonest returns the eligible backends that start first, in the memory of soonest. It leaves one place of that free.
func (p *Plan) findSoonest(m *fleet.Model, soonest []start) []start {
	count := cap(soonest) - 1
	for i := range p.Eligible.Backends {
		at, seconds := len(soonest), p.startSeconds(i, m)
		for at > 0 && seconds < soonest[at-1].seconds {
			at--
		}
		if at < count {
			soonest = slices.Insert(soonest, at, start{i, seconds})
			soonest = soonest[:min(len(soonest), count)]
		}
	}
	return soonest
}

// startSeconds is how long the eligible backend i would take to load the model and to compute the prompt.
func (p *Plan) startSeconds(i int, m *fleet.Model) float64 {
	novel, rate := float64(p.Match.NovelOn(i)), m.PrefillSpeed().Value
	if !p.Offer.Priced() {
		return novel * p.Eligible.Facts[i].Slowness / rate
	}
	return novel*p.Offer.Input.Candidates[i].Slowness/rate + p.Offer.Input.Loads[i].Seconds
}

// findPrefixes returns what this node's running requests have of the prompt, and its shared prefix, which peers report too.
// The scheduler counts the memory of a prefix once for each engine.
func (p *Plan) findPrefixes(size *room.Size) (prefixes []queuemsg.Prefix) {
	if p.Match.Longest == 0 {
		return nil
	}
	best := slices.Index(p.Match.Held, p.Match.Longest)
	chain := p.Match.SharedChain(best, size)
	running := p.Eligible.Backends[best].Account().RunningBlocks(chain)
	shared := len(p.Match.SharedPrefixOf(chain))
	for _, blocks := range slices.Compact([]int{max(running, shared), min(running, shared)}) {
		if blocks > 0 {
			prefixes = append(prefixes, queuemsg.Prefix{Hash: fleet.PrefixHash(chain[:blocks]), Bytes: int64(blocks * p.Tables.BlockSize)})
		}
	}
	return prefixes
}

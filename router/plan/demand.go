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

// Demand describes the request for the scheduler, which sees neither the prompt nor the block map. size is not set if
// --max-active is a fixed limit. If the engines' memory layouts differ, the demand has the largest need among them.
//
// Call LookUp first. Afterward, only Close, ReadEngines and ReadFavorites may be called.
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

// findHomes returns the eligible backends on which the request would start sooner than on the rest, and the bytes that
// it would have to prefill on the rest. It ranks one more backend than the maximum number of homes, and that last
// backend represents the rest.
func (p *Plan) findHomes(m *fleet.Model) (homes []queuemsg.Home, elsewhere int64) {
	if len(p.Eligible.Backends) == 0 || p.Match.Longest == 0 && !p.Eligible.Slotted && p.Query.Adapter == 0 {
		return nil, p.Query.Bytes
	}
	if policy.IsByCost(p.Policy) && (p.Eligible.Slotted || p.Query.Adapter != 0) {
		p.Offer.PriceOnly(&p.Eligible, &p.Match) // computes the time to load the model or adapter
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

// start is an eligible backend's index, with its startSeconds.
type start struct {
	index   int
	seconds float64
}

// findSoonest returns the eligible backends with the lowest startSeconds, in ascending order. It fills soonest up to
// its capacity minus 1, so that an insertion never allocates.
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

// startSeconds returns the time that the eligible backend i would need to load the model and prefill the prompt.
func (p *Plan) startSeconds(i int, m *fleet.Model) float64 {
	novel, rate := float64(p.Match.NovelOn(i)), m.PrefillSpeed().Value
	if !p.Offer.Priced() {
		return novel * p.Eligible.Facts[i].Slowness / rate
	}
	return novel*p.Offer.Input.Candidates[i].Slowness/rate + p.Offer.Input.Loads[i].Seconds
}

// findPrefixes returns up to two prefixes of the prompt, longest first: the prefix that this node's running requests
// have in memory, and the prefix that many prompts share, which peers report too. The scheduler counts the memory of a
// prefix only once per engine.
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

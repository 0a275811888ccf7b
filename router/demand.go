package router

import (
	"slices"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/router/internal/estimate"
	"kvca/state/queuemsg"
)

// Estimate is what a request would take, for a queue that knows neither its prompt nor its backend. Without AutoMaxActive it has
// only the Demand.
type Estimate struct {
	// Demand is for the scheduler.
	Demand *admission.Demand
	// Least is its need on the backend that has most of its prompt. Schedulers of release 0.7.0 go by it.
	Least room.Need
	// Units and Prefill are the share of an engine and the time that Least stands for. The time is at a fixed speed, so
	// that equal requests keep their order while the true one is learned.
	Units   int
	Prefill time.Duration

	// Deprecated: Most is Demand.Need.
	Most room.Need
}

// Estimate returns what req would take of one of members. It books and learns nothing.
func (r *Router) Estimate(req *Request, members []*Backend) Estimate {
	q := r.newSelection(req, members)
	defer q.release()
	d, size := q.describe()
	if !r.isAuto() {
		return Estimate{Demand: d}
	}
	if len(q.eligible) == 0 {
		return Estimate{Demand: d, Least: d.Need, Most: d.Need, Units: 1}
	}
	best := q.eligible[slices.Index(q.held, slices.Max(q.held))]
	e := r.readEngine(best, AutoMaxActive)
	least := d.NeedOn(&e)
	held := size.HeldOn(best.roomLayout())
	held.Prompt = max(held.Prompt-(d.Need.Prompt-least.Prompt), 0)
	held.Prefill = least.Prefill
	return Estimate{
		Demand: d, Least: least, Most: d.Need, Units: e.Share(held, size.Forecast.Seconds),
		Prefill: time.Duration(least.Prefill) * (time.Second / estimate.DefaultPrefillRate),
	}
}

// describe returns the request's demand, and under AutoMaxActive its size. Where the engines' layouts differ, the need is the largest.
// The selection serves no decision afterwards.
func (q *selection) describe() (d *admission.Demand, size room.Size) {
	m := q.router.models.get(q.req.Model)
	d = &admission.Demand{MaySplit: len(q.groups) > 0}
	if q.router.isAuto() {
		size = q.newSize(m)
		var layout room.Layout
		d.Need = size.NeedOn(layout)
		for _, b := range q.eligible {
			if next := b.roomLayout(); next != layout {
				layout = next
				n := size.NeedOn(layout)
				d.Need.Prompt = max(d.Need.Prompt, n.Prompt)
				d.Need.Answer = max(d.Need.Answer, n.Answer)
			}
		}
		d.Prefixes = q.findPrefixes(d.Need)
	}
	d.Homes, d.Need.Prefill = q.findHomes(m)
	return d, size
}

// findHomes returns the eligible backends on which the request would start sooner than on the others, and its prefill on those others.
func (q *selection) findHomes(m *model) (homes []admission.Home, elsewhere int64) {
	if len(q.eligible) == 0 || q.longest == 0 && !q.slotted && q.req.Adapter == 0 {
		return nil, q.req.Bytes
	}
	policy := m.currentPolicy()
	if _, byCost := policy.(costPolicy); byCost && (q.slotted || q.req.Adapter != 0) {
		policy.order(q) // for what caches of slots have lost, and what has to be loaded
	}
	soonest := q.findSoonest(m, queuemsg.MaxHomes+1)
	last := soonest[len(soonest)-1]
	for _, i := range soonest {
		saves := time.Duration((q.startSeconds(last, m) - q.startSeconds(i, m)) * float64(time.Second))
		if saves <= 0 {
			break
		}
		if !policy.usesPrompt() {
			saves = 0
		}
		homes = append(homes, admission.Home{Key: q.eligible[i].capacity.key, Prefill: q.novel(q.held[i]), Saves: saves})
	}
	return homes, q.novel(q.held[last])
}

// findSoonest returns up to so many of the eligible backends, by their startSeconds.
func (q *selection) findSoonest(m *model, count int) []int {
	soonest := make([]int, 0, count+1)
	for i := range q.eligible {
		at, seconds := len(soonest), q.startSeconds(i, m)
		for at > 0 && seconds < q.startSeconds(soonest[at-1], m) {
			at--
		}
		soonest = slices.Insert(soonest, at, i)
		soonest = soonest[:min(len(soonest), count)]
	}
	return soonest
}

// startSeconds is how long the eligible backend i would take to load the model and to compute the prompt.
func (q *selection) startSeconds(i int, m *model) float64 {
	seconds := float64(q.novel(q.held[i])) * q.states[i].slowness / m.prefillSpeed().Value
	if q.priced() && len(q.input.Loads) > 0 {
		seconds += q.input.Loads[i].Seconds
	}
	return seconds
}

// findPrefixes returns what this node's running requests have of the prompt, and its shared prefix, which peers report too.
func (q *selection) findPrefixes(whole room.Need) (prefixes []admission.Prefix) {
	if q.longest == 0 {
		return nil
	}
	best := slices.Index(q.held, q.longest)
	chain, a := q.sharedChain(best, whole), &q.eligible[best].capacity.account
	a.mu.Lock()
	running := a.contexts.SharedBlocks(chain)
	a.mu.Unlock()
	shared := len(q.sharedPrefixOf(chain))
	for _, blocks := range slices.Compact([]int{max(running, shared), min(running, shared)}) {
		if blocks > 0 {
			prefixes = append(prefixes, admission.Prefix{Hash: prefixHash(chain[:blocks]), Bytes: int64(blocks * q.router.cfg.BlockSize)})
		}
	}
	return prefixes
}

// maxUnchainedPrompt bounds the memory that is booked for a prompt without a chain, in bytes of CBR.
const maxUnchainedPrompt = 8 << 10

func (q *selection) newSize(m *model) room.Size {
	req := q.req
	d := room.Size{
		Prompt: req.Bytes, HasMedia: req.Media, Limit: req.answerLimit(), Sequences: min(max(req.Sequences, 1), maxRunning), Rank: req.Rank,
		Forecast: q.router.histories.expect(m, req, q.now), BytesPerToken: m.BytesPerToken(), KnowsBytesPerToken: m.KnowsBytesPerToken(),
	}
	if len(req.Chain) == 0 { // an upload or a list of inputs is never in memory as a whole, so the gauge has to tell
		d.Prompt = min(d.Prompt, maxUnchainedPrompt)
	}
	return d
}

// sharedChain returns the blocks whose memory the request can share with others on the eligible backend i. They are no
// more than its whole need there, which small pictures make less than its chain.
func (q *selection) sharedChain(i int, whole room.Need) []uint64 {
	if q.req.SkipsCache || q.states[i].slotted {
		return nil
	}
	return q.req.Chain[:min(len(q.req.Chain), int(whole.Prompt)/q.router.cfg.BlockSize)]
}

package plan

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/trace"
)

// commonSessions is how many conversations must have a prefix for it to count as one that lasts, as a system
// prompt does. In a file that links no turns, each turn is one.
const commonSessions = 10

// sessionCopy is a session with its entries of workload.
type sessionCopy struct {
	trace.Session
	cachedUnits  int
	conversation conversation
}

// copyOf returns a session that starts later. Unless salt is 1, its units have other names, but for the kept ones.
func (w workload) copyOf(session int, later time.Duration, salt uint64, kept map[uint64]bool) sessionCopy {
	c := sessionCopy{w.Sessions[session], len(w.cachedNames(session)), w.conversationOf(session)}
	c.conversation.salt *= salt
	c.Start += later
	if salt != 1 {
		c.Requests = renamed(c.Requests, salt, kept)
	}
	return c
}

func workloadOfCopies(copies []sessionCopy) workload {
	slices.SortStableFunc(copies, func(a, b sessionCopy) int { return cmp.Compare(a.Start, b.Start) })
	w := workload{Trace: new(trace.Trace)}
	for _, c := range copies {
		w.Sessions = append(w.Sessions, c.Session)
		w.cachedUnits = append(w.cachedUnits, c.cachedUnits)
		w.conversations = append(w.conversations, c.conversation)
	}
	return w
}

// multiply returns the workload of factor times as many users. Added conversations have their own prompts,
// but for the shared units. Each starts up to spread after its original.
func (w workload) multiply(factor float64, spread time.Duration, shared map[uint64]bool) workload {
	random := rand.New(rand.NewPCG(1, 1))
	var copies []sessionCopy
	for i, sessions := range w.byConversation() {
		for number := range uint64(math.Ceil(float64(i+1)*factor) - math.Ceil(float64(i)*factor)) {
			var later time.Duration
			if number > 0 {
				later = time.Duration(random.Float64() * float64(spread))
			}
			for _, session := range sessions {
				copies = append(copies, w.copyOf(session, later, 2*number+1, shared))
			}
		}
	}
	more := workloadOfCopies(copies)
	if w.Lanes > 0 {
		more.Lanes = max(int(math.Round(float64(w.Lanes)*factor)), 1)
	}
	return more
}

// repeat returns the workload so many times in a row, one each period. Each round computes what the first does:
// only common prefixes, and those that were cached before the start, keep their names.
func (w workload) repeat(rounds int, period time.Duration) workload {
	kept := w.sharedNames(commonSessions)
	for i := range w.Sessions {
		for _, name := range w.cachedNames(i) {
			kept[name] = true
		}
	}
	var copies []sessionCopy
	for round := range rounds {
		for i := range w.Sessions {
			copies = append(copies, w.copyOf(i, time.Duration(round)*period, uint64(round)<<32+1, kept))
		}
	}
	return workloadOfCopies(copies)
}

// sharedNames returns the units that at least so many conversations have.
func (w workload) sharedNames(conversations int) map[uint64]bool {
	var all, own []uint64
	for _, sessions := range w.byConversation() {
		own = own[:0]
		for _, session := range sessions {
			for _, r := range w.Sessions[session].Requests {
				own = append(own, r.Names...)
			}
		}
		slices.Sort(own)
		all = append(all, slices.Compact(own)...)
	}
	slices.Sort(all)
	shared := make(map[uint64]bool)
	for i := conversations - 1; i < len(all); i++ {
		if all[i] == all[i+1-conversations] {
			shared[all[i]] = true
		}
	}
	return shared
}

// renamed copies requests, and multiplies each name that is not shared by an odd salt.
func renamed(requests []trace.Request, salt uint64, shared map[uint64]bool) []trace.Request {
	requests = slices.Clone(requests)
	for i := range requests {
		r := &requests[i]
		names := slices.Concat(r.Names, r.Answer)
		for j, name := range names {
			if !shared[name] {
				names[j] *= salt
			}
		}
		r.Names, r.Answer = names[:len(r.Names)], names[len(r.Names):]
		r.Agent, r.Parent = r.Agent*salt, r.Parent*salt
	}
	return requests
}

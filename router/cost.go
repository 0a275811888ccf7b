package router

import (
	"fmt"
	"math"
	"time"

	"kvca/state/cbr"
)

// CostConfig are the constants of the cost policy. The zero value is not
// usable: start from DefaultCost.
type CostConfig struct {
	// NovelFactor (k) is what one novel byte costs beyond one byte of load. It
	// delays everyone behind it and evicts what others would have hit. At 1
	// prefixes scatter over the fleet; far above 5 a full queue no longer
	// drives requests away. Default 4.
	NovelFactor float64
	// FanHalf (c) is how many continuations a KiB of shared prefix must have for a
	// copy to another backend to cost half: the more is to be computed, the more
	// must be there to make use of it. Small values copy whatever two conversations
	// share; large ones send a popular system prompt to one backend. Default 1.
	FanHalf float64
	// Move is what leaving the backend that served a conversation's last turn
	// costs, in bytes of CBR, beyond the novel work itself: the turns to come
	// would find their cache in two places. Without it the first turns of short
	// conversations scatter whenever one backend is a request or two ahead; far
	// above 8 KiB a busy backend keeps conversations that would be better off
	// elsewhere. Default 6 KiB.
	Move float64
	// Pressure is the idle time of the block that a full cache would evict next
	// at which its pressure has fallen to 37 %. Too short, and caches that thrash
	// still take copies; too long, and idle ones refuse them. Default 1000 s.
	Pressure time.Duration
	// Evict is how much dearer novel work is under full pressure, since it pushes
	// out what others would have hit: a share of NovelFactor. At 0 conversations
	// settle without regard to where there is room; far above 0.25 room outweighs
	// queues. Default 0.1.
	Evict float64
	// Queue is the mean novel-block load of the eligible backends, in bytes of CBR,
	// at which novel work costs twice as much: it delays as many as wait. Small
	// values let one busy moment scatter load unevenly; with large ones a fleet at
	// its limit computes what it could have hit. Default 200,000.
	Queue float64
	// Slow is how much of the time counts that a slower backend takes longer for the
	// request's own novel work. At 0 an idle slow backend is as good as an idle fast
	// one; far above 0.1 conversations crowd the caches of the fast. Default 0.05.
	Slow float64
	// Crowd is what each request costs beyond those that a backend's cache holds at
	// once, in bytes of CBR: it waits for another one's answer to end. Small values
	// let answers queue at one engine while others have room; from 2 KiB on
	// prefixes are given up for it that a full fleet can't spare. Default 768.
	Crowd float64
	// CrossZone is what a backend of another zone than the node's costs, in bytes of
	// CBR: the way there takes longer and is often paid for. It is one term among the
	// others, so a prefix or a shorter queue there still draws requests over. At 0
	// zones don't count; above some 100 KiB a zone's fleet is driven to its limit while
	// the next one idles. Where the node or a backend has no zone it counts nothing.
	// Default 4 KiB.
	CrossZone float64
	// Resume is the share of a session's last prompt that its backend is assumed to hold
	// after the block map has expired it. At 0 a slightly busy backend loses a session that
	// returns from a pause; at 1 a guess counts as much as a match. Default 0.25.
	Resume float64
	// Resident is what a new agent session pays for each byte of the sessions that live on
	// a backend. At 0 sessions gather where the load happens to be low at their start; far
	// above 0.3 they outweigh queues. Default 0.1.
	Resident float64
	// Occupied is what a new session pays on a backend that has sessions or requests, as a multiple of
	// what copying its known prefix costs. Above 1 a shared system prompt no longer keeps a
	// team on one backend while others idle. It has no effect while all have requests.
	// Default 1.25.
	Occupied float64
	// SlotWait is how much the time in an engine's own queue counts, against the same time
	// of prefill. At 0 a hot prefix fills an engine with few slots while others idle; far
	// above 1 conversations give up their cache for a short wait. Default 0.5.
	SlotWait float64
}

// DefaultCost are the constants that the defaults use: good on all workloads of bench/study,
// not the best on any. The optimum is flat: in a sweep of the core's constants, Move and Crowd,
// no other value lowered the mean TTFT over five workloads by more than 1 %.
func DefaultCost() CostConfig {
	return CostConfig{
		NovelFactor: 4, FanHalf: 1, Move: 6144, Pressure: 1000 * time.Second, Evict: 0.1, Queue: 200_000, Slow: 0.05, Crowd: 768, CrossZone: 4096,
		Resume: 0.25, Resident: 0.1, Occupied: 1.25, SlotWait: 0.5,
	}
}

func (c *CostConfig) validate() error {
	if c.NovelFactor < 0 || c.FanHalf <= 0 || c.Move < 0 || c.Pressure <= 0 || c.Evict < 0 || c.Queue <= 0 || c.Slow < 0 || c.Crowd < 0 {
		return fmt.Errorf("cost: novel factor %v, move %v, evict %v, slow %v and crowd %v must not be negative, fan half %v, pressure %v and queue %v must be above zero",
			c.NovelFactor, c.Move, c.Evict, c.Slow, c.Crowd, c.FanHalf, c.Pressure, c.Queue)
	}
	if !(min(c.Resume, c.Resident, c.Occupied, c.SlotWait) >= 0) {
		return fmt.Errorf("cost: resume %v, resident %v, occupied %v and slot wait %v must not be negative", c.Resume, c.Resident, c.Occupied, c.SlotWait)
	}
	if !(c.CrossZone >= 0) || math.IsInf(c.CrossZone, 0) {
		return fmt.Errorf("cost: cross zone %v must be 0 or more bytes", c.CrossZone)
	}
	return nil
}

// costPolicy is the default: one continuous cost in bytes of CBR, with no thresholds. A
// backend that holds the prefix wins until waiting for it costs more than computing the
// prefix elsewhere. Its core is
//
//	load(b) + K * (1 + Evict * p(b)) * sum over novel blocks i of 1 / (1 + (1 - p(b)) * (fan(i) - 1) / (FanHalf * S))
//
//	K       NovelFactor * (1 + mean novel-block load / Queue)
//	S       the shared part of the chain, in KiB
//	fan(i)  the largest fan-out at or after block i
//	p(b)    cache pressure: exp(-idle time of the next block to be evicted / Pressure), 0 with room
//
// These terms are added. The last column is the section of bench/study that measures one.
//
//	Move       for leaving the backend of the last turn
//	Crowd      for each request beyond those that the cache holds
//	Slow       times the extra time of the request on a slow backend     uneven
//	SlotWait   times the wait in the engine's queue (engine_queue.go)    sessions
//	Resume     for leaving a session's backend (cost_session.go)         sessions
//	Resident   for the sessions that live on the backend                 sessions
//	Occupied   for a backend that has sessions at all                    sessions
//	CrossZone  for a backend in another zone
//
// Caches of slots use the same constants: see slot_cache.go and cost_slots.go.
type costPolicy struct{ c CostConfig }

func (costPolicy) usesPrompt() bool { return true }

func (p costPolicy) order(q *selection) {
	m := q.router.models.get(q.req.Model)
	slotted := q.readSlots()
	if slotted {
		q.correctForSlots(m)
	}
	d := &q.discount
	d.prepare(q, p.c)
	// A backend that holds more than the shared prefix served the turn before.
	own := q.req.Phase == cbr.FollowUp && q.longest > d.sharedBytes
	sharers := q.copySharers()
	for i := range q.states {
		f, held := &q.states[i], q.held[i]
		cost := p.novelCost(q, i, sharers)
		if f.room > 0 {
			cost += p.c.Crowd * float64(q.beyondRoom(f))
		}
		if f.slots > 0 {
			cost += p.c.SlotWait * q.slotWait(i, m)
		}
		cost += p.c.Slow * (f.slowness - 1) * float64(q.novel(held))
		if own && held < q.longest {
			cost += p.c.Move
		}
		if f.remote {
			cost += p.c.CrossZone
		}
		q.addCandidate(i, cost+q.adapterCost(i, m))
	}
	p.addSessionCosts(q, own)
	if slotted {
		p.addSlotCosts(q, m)
	}
}

// novelCost is what it costs the eligible backend i to compute what it lacks. The shared
// prefix is split between sharers requests.
func (p costPolicy) novelCost(q *selection, i int, sharers float64) float64 {
	d := &q.discount
	f, held, level := &q.states[i], q.held[i], 0
	if f.mirrored {
		level = q.pressure(i, p.c.Pressure)
	}
	cost := d.unsharedCost(held)
	if held < d.sharedBytes {
		cost += d.sharedCost(level, held) / sharers
	}
	pressure := float64(level) / pressureLevels
	if q.longest == 0 && f.mirrored && !q.req.Session.Agent { // agents pay Resident
		pressure += pinnedPressure * math.Float64frombits(q.eligible[i].usage.Load())
	}
	return cost * (1 + p.c.Evict*pressure)
}

// pinnedPressure is the pressure of a cache that running requests hold entirely, for a prefix that
// no backend has. Later requests follow that prefix, so one engine would otherwise collect more
// prefixes than it can run at once, long before its mirror is full.
const pinnedPressure = 3

// beyondRoom is how many requests a backend would have beyond those that its cache
// holds.
func (q *selection) beyondRoom(f *backendState) int64 {
	return max(q.router.loads.Load(f.slot).Active+f.bypass+1-f.room, 0)
}

// meanLoadSample is how many of the eligible are looked at for the mean load.
const meanLoadSample = 64

// meanNovel is the mean novel-block load of the eligible, over their speed.
func (q *selection) meanNovel() float64 {
	n := len(q.states)
	step, first := 1, 0
	if n > meanLoadSample {
		step = n / meanLoadSample
		first = int(q.order.Tie % uint64(step))
	}
	sum, count := 0.0, 0
	for i := first; i < n; i += step {
		sum += float64(q.router.loads.Load(q.states[i].slot).Novel) * q.states[i].slowness
		count++
	}
	return sum / float64(count)
}

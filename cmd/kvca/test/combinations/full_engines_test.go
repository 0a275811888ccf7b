package combinations

import (
	"math"
	"slices"
	"time"
)

// fullTokens is the size of a KV cache that holds six long prompts. Each of them takes several
// steps to prefill.
const fullTokens = 24_000

// documentBytes is the length of a document that a team's prompts share.
const documentBytes = 6000

// fullPlan describes two teams that need more KV cache and prefill time than the engines have, but
// far fewer slots.
type fullPlan struct {
	short, long *team
	chat        *team // nil for none
}

func drawFullEngines(s *scenario, d dice) {
	profile := calmProfile
	profile.KVTokens = fullTokens
	profile.MaxBatchedTokens = 2048
	s.setFleet(d.between(1, 2), profile)
	s.settings["max-active"] = "auto"
	s.settings["queue-wait"] = "8m"
	s.streaming = oneOf(d, 0.3, 1)
	s.full = &fullPlan{
		short: s.addTeam("short", team{workers: 24 * len(s.engines), tokens: 32, promptBytes: 4000}),
		long:  s.addTeam("long", team{workers: 14 * len(s.engines), tokens: 32, promptBytes: 15_000}),
	}
	s.start(d, (*world).runTeams)
}

var fullFeatures = []feature{
	{"chats-first", 2.5, func(s *scenario, _ dice) {
		s.full.chat = s.addTeam("chat", team{workers: 2, tokens: 4, pause: 3 * time.Second})
		s.full.chat.Class = 1
	}},
	{"full-adapter", 1.3, func(s *scenario, _ dice) {
		s.engines[0].adapters = []string{adapter}
		s.full.long.model = adapter
	}},
	{"shared-documents", 1.3, func(s *scenario, d dice) {
		t := oneOf(d, s.full.short, s.full.long)
		for range d.between(1, 2) {
			t.documents = append(t.documents, d.words(documentBytes))
		}
	}},
	{"chat-time-per-token", 1.3, func(s *scenario, d dice) {
		if s.full.chat != nil {
			s.full.chat.TimePerToken = oneOf(d, "500ms", "1s", "10s") // at least two steps, so that the engines can stay full
		}
	}},
}

// measuringPause returns how long, according to the manual, the first chats may pause a batch so
// that the gateway can measure the time per token without the batch. A configured time_per_token
// needs no such measurement.
func (s *scenario) measuringPause() time.Duration {
	if s.full == nil || s.full.chat == nil || s.full.chat.TimePerToken != "" {
		return 0
	}
	return 2 * time.Minute
}

// checkFullEngines checks how the teams share the KV cache. It looks at the period in which both
// have a backlog, after their first responses and any measuring pause have ended.
func (w *world) checkFullEngines() {
	h, began := w.historyOf(side{model: mainModel}), w.requests[0].from
	resumed := began + w.measuringPause()
	busy := span{resumed + backlogTime/4, resumed + backlogTime}
	short, long := h.memorySeconds(w.full.short, busy), h.memorySeconds(w.full.long, busy)
	due := w.full.short.weight() / (w.full.short.weight() + w.full.long.weight())
	if w.full.long.model == adapter { // this team can only use the first engine, minus the idle reserves
		open, others := 1.0, float64(len(h.engines)-1)
		for _, t := range w.tenants {
			open -= float64(t.Reserved) / 100
		}
		due = max(due, others/(others+open))
	}
	w.expectAtMost(promiseRoomShares, math.Abs(short/(short+long)-due), 0.15, "the short prompts have %.2f of the memory, and are due %.2f", short/(short+long), due)
	fill := (short + long) / busy.length().Seconds() / float64(4*w.engines[0].layout().Profile.KVTokens*len(h.engines))
	w.expectAtMost(promiseRoom, fill, 1.3, "the prompts at an engine, as a multiple of its memory")
	w.expectAtMost(promiseRoomUsed, 1-fill, 0.6, "the part of the memory that is idle")
	if w.full.chat != nil {
		h.checkChats(span{began + backlogTime/4, busy.to})
	}
}

// memorySeconds returns the byte-seconds that a team's prompts occupied on the engines within s. A
// shared document counts once per engine, while any request there uses it.
func (h *sideHistory) memorySeconds(of *team, s span) (sum float64) {
	own, whole := of.promptBytes/4, of.promptBytes/4
	if of.documents != nil {
		whole += documentBytes / 4
	}
	memory := 4 * (own + h.engines[0].checkpointTokens(whole))
	for _, t := range h.turns {
		if t.tenant == of.tenantSpec {
			sum += float64(memory) * t.running.within(s)
		}
	}
	return sum + documentBytes*h.documentSeconds(of, s)
}

func (h *sideHistory) documentSeconds(of *team, s span) (seconds float64) {
	for at := s.from; at < s.to; at += calmStep {
		copies := make(map[[2]string]bool)
		for _, t := range h.turns {
			if t.tenant == of.tenantSpec && t.system != "" && t.running.contains(at) {
				copies[[2]string{t.engine.id, t.system}] = true
			}
		}
		seconds += float64(len(copies)) * calmStep.Seconds()
	}
	return seconds
}

// checkChats checks the chats' latency. It allows for a chat's own four steps, plus the steps of
// two long prompts.
func (h *sideHistory) checkChats(busy span) {
	var seconds []float64
	for _, t := range h.turns {
		if t.tenant == h.full.chat.tenantSpec && t.overlaps(busy) {
			seconds = append(seconds, t.length().Seconds())
		}
	}
	slices.Sort(seconds)
	h.expectAtMost(promiseHeadroom, seconds[len(seconds)*8/10], 3.5, "seconds within which four of five chats are answered")
}

package combinations

import (
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"kvca/bench/sim/engine"
)

// cacheFeatures are applied after all features that add engines.
var cacheFeatures = []feature{
	{"hybrid", 3, func(s *scenario, d dice) {
		attention := oneOf(d, engine.LinearAttention, engine.SlidingWindow)
		for _, e := range s.engines {
			e.attention = attention
		}
	}},
	{"cpu-tier", 1.5, func(s *scenario, d dice) {
		for _, e := range s.engines {
			e.cpuTier = oneOf(d, 1.5, 4)
		}
	}},
	{"long-replies", 2, func(s *scenario, d dice) {
		for _, e := range s.engines {
			e.profile.DecodeStep = 10 * time.Millisecond // so that a reply takes seconds
		}
		s.start(d, (*world).talkAtLength)
	}},
}

// layout returns the KV cache layout of one of the engine's ranks.
func (e *engineSpec) layout() engine.Layout {
	if e.sglang {
		return e.attention.InSGLang(e.profile, e.context)
	}
	return e.attention.InVLLM(e.profile, e.context)
}

// checkpointTokens returns the KV cache that a running prompt needs in addition to its own tokens.
// On a hybrid model, that is recurrent states and the unused part of a large block, or sliding
// windows.
func (e *engineSpec) checkpointTokens(promptTokens int) int {
	l := e.layout()
	if l.Groups == 0 || l.StateSlots > 0 {
		return 0
	}
	block := l.Profile.BlockTokens
	return block/2 + l.Groups*min(promptTokens, l.Blocks*block)
}

// checkCacheSizes checks the nodes' cache size estimates for engines that report their size and
// have no CPU offloading. Cache hits on generated tokens must not be mistaken for a larger cache.
func (w *world) checkCacheSizes() {
	for _, g := range w.running() {
		for _, b := range w.status(g).Backends {
			i := slices.IndexFunc(w.engines, func(e *engineSpec) bool { return e.id == b.ID })
			if i < 0 || w.engines[i].cpuTier > 0 || b.Capacity.GPUTokens == 0 {
				continue
			}
			pool := w.engines[i].layout().Profile.KVTokens * max(w.engines[i].ranks, 1)
			w.expect(promiseCacheSize, b.Capacity.Kind.Value != "tiers" && b.Capacity.Tokens.Value <= pool,
				"%s takes the cache of %s for %+v, and its pool has %d tokens", g.name, b.ID, b.Capacity, pool)
		}
	}
}

// longReplyTokens is larger than the largest block size, which linear attention has.
const longReplyTokens = 520

// talkAtLength runs conversations in which each response fills a block. With linear attention, a
// turn then has more cached tokens than the previous prompt had in total.
func (w *world) talkAtLength(d dice) {
	const turns = 4
	var people sync.WaitGroup
	defer people.Wait()
	for range d.between(3, 6) {
		d := d.fork()
		people.Go(func() {
			c := &conversation{tenant: w.unlimitedTenant(), model: mainModel}
			time.Sleep(d.duration(0, 2*time.Second))
			for text := d.words(d.between(1000, 4000)); len(c.turns) < 2*turns; text = d.words(100) {
				w.talk(d, c, text, d.between(longReplyTokens, longReplyTokens+100))
			}
		})
	}
}

// answerText returns the generated text, for use in the next turn. It returns a placeholder if the
// client received no text.
func (r *request) answerText() string {
	type part struct{ Text string }
	var text strings.Builder
	for line := range strings.Lines(string(r.answer)) {
		var event struct {
			Choices []struct {
				Text           string
				Message, Delta struct{ Content string }
			}
			Content []part                     // of /v1/messages
			Output  []struct{ Content []part } // of /v1/responses
			Delta   json.RawMessage            // in the streams of both APIs: a part, or just its text
		}
		json.Unmarshal([]byte(strings.TrimPrefix(line, "data: ")), &event) // other lines have no text
		for _, c := range event.Choices {
			text.WriteString(c.Text + c.Message.Content + c.Delta.Content)
		}
		var delta part
		if json.Unmarshal(event.Delta, &delta) != nil {
			json.Unmarshal(event.Delta, &delta.Text)
		}
		parts := append(event.Content, delta)
		for _, item := range event.Output {
			parts = append(parts, item.Content...)
		}
		for _, p := range parts {
			text.WriteString(p.Text)
		}
	}
	if text.Len() == 0 {
		return "done"
	}
	return text.String()
}

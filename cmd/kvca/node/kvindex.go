package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"kvca/cluster/kvsync"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/collect"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/events"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/kvindex/localtokens"
	"kvca/proxy/kvindex/tokens"
	"kvca/router/fleet"
	"kvca/state/kvindex"
)

// kvIndex has a node's parts for routing by KV cache events: the index, the reader that fills it,
// and the lookup with its tokenizers. Every node has one, because peers and agents may fill the
// index.
//
// The KV index records which blocks the engines report in their cache events, where the block map
// only estimates that. It is keyed by tokens, so prompts have to be tokenized. The index covers a
// backend (Precise) if routing uses it there.
type kvIndex struct {
	settings *config.Settings
	log      *slog.Logger
	index    *kvindex.Index
	reader   *events.Reader
	peers    *kvsync.Service // nil if gossip is off
	// openLookup sets these.
	pool   *backend.Pool
	tokens *tokens.Service
	lookup *kvlookup.Client
}

// openLookup creates the lookup for the backends of a pool. guard is tokens.Config.Guard.
func (k *kvIndex) openLookup(pool *backend.Pool, guard func(func()) bool, metrics *collect.Registry) (err error) {
	s := k.settings
	k.pool = pool
	if k.tokens, err = k.openTokenizers(guard); err != nil {
		return err
	}
	k.lookup, err = kvlookup.New(kvlookup.Config{
		Pool: pool, Sources: k.indexSources,
		Index: k.index, Prompts: k.tokens, LoadOnly: s.Index.LoadOnly, Logger: k.log, Registerer: metrics, Now: s.Router.Now,
		Expect: func(b *fleet.Backend) { k.reader.Expect(b.ID) },
	})
	return err
}

// indexHasRoom reports whether the index is below 90 % of its memory limit.
func (k *kvIndex) indexHasRoom() bool {
	s := k.index.Stats()
	return s.Bytes < s.MaxBytes/10*9
}

// eventBackends lists the backends whose events this node reads.
func (k *kvIndex) eventBackends() (list []events.Backend) {
	for _, b := range k.pool.Backends() {
		spec := k.settings.Index.EventsOf(b.ID(), b.Config().Events)
		if spec == "" || b.Facts().Standing() == fleet.Starting {
			continue
		}
		do := func(ctx context.Context, method, target string) ([]byte, int, error) {
			return events.ReadAnswer(b.Do(ctx, method, target, http.Header{}, nil))
		}
		list = append(list, events.Backend{ID: b.ID(), Incarnation: b, Host: b.Host(), Events: spec, Do: do})
	}
	return list
}

// openSource opens an index source for one rank of a backend, shared with any peers.
func (k *kvIndex) openSource(id string, rank int) (events.Source, error) {
	b := k.pool.Get(id)
	if b == nil {
		return nil, fmt.Errorf("open source of %s: %w", id, backend.ErrUnknown)
	}
	model := cmp.Or(b.Status().Models...) // the first, for display
	if k.peers != nil {
		return k.peers.Feed(id, rank, model)
	}
	chain, tokens := k.settings.Index.HashesOf(id)
	s, err := k.index.Open(kvindex.Origin{Backend: b.Facts().Number, Rank: rank, Model: model, Named: chain, BlockSize: tokens})
	return localSource{s}, err
}

// localSource is an index source on a node without peers.
type localSource struct{ *kvindex.Source }

func (localSource) SetProblem(string) {}

// run reads events, tests tokenizers and maintains the index until ctx ends.
func (k *kvIndex) run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { k.reader.Run(ctx) })
	work.Go(func() { k.testTokenizers(ctx) })
	work.Go(func() {
		if timing.Sleep(ctx, unknownBackendsDelay) {
			k.warnUnknownBackends()
		}
	})
	for range timing.Ticks(ctx, coverageInterval) {
		k.updateCoverage()
		k.index.Tidy()
	}
}

// unknownBackendsDelay leaves peers time to report their backends before --events is checked.
const unknownBackendsDelay = 10 * time.Second

// warnUnknownBackends warns about IDs in --events that match no backend, which are probably typos.
func (k *kvIndex) warnUnknownBackends() {
	var unknown []string
	for id := range k.settings.Index.Events {
		if id != config.EveryBackend && k.pool.Get(id) == nil {
			unknown = append(unknown, id)
		}
	}
	if len(unknown) > 0 {
		slices.Sort(unknown)
		k.log.Warn("--events names unknown backends; no events are read for them", "backends", strings.Join(unknown, ","))
	}
}

// coverageInterval is how soon a source from a peer or agent is noticed to appear or vanish.
const coverageInterval = 500 * time.Millisecond

// updateCoverage marks the backends that the index covers: those configured for events here,
// connected or not, and those with a live source elsewhere.
func (k *kvIndex) updateCoverage() {
	for _, b := range k.pool.Backends() {
		b.Facts().SetPrecise(k.settings.Index.EventsOf(b.ID(), b.Config().Events) != "" || k.index.HasLiveSource(b.Facts().Number))
	}
}

// indexSources lists the index's sources: local event readers first, then peers and agents.
func (k *kvIndex) indexSources() []kvlookup.Source {
	var list []kvlookup.Source
	scraped := make(map[string]int)
	for _, b := range k.pool.Status() {
		if !b.Capacity.Layout.Checkpoints { // such a model has blocks of several sizes
			scraped[b.ID] = b.BlockTokens
		}
	}
	for _, s := range k.reader.Status() {
		if inEvents, inMetrics := s.Held.BlockSize, scraped[s.Backend]; s.Problem == "" && inEvents > 0 && inMetrics > 0 && inEvents != inMetrics {
			s.Problem = fmt.Sprintf("its events have blocks of %d tokens, its metrics say %d: check that the endpoint belongs to this engine", inEvents, inMetrics)
		}
		resets := make(map[string]uint64) // {} in JSON, never null
		maps.Copy(resets, s.Feed.Resets)
		list = append(list, kvlookup.Source{
			Backend: s.Backend, Rank: s.Rank, By: "events", State: s.Feed.State, Problem: s.Problem,
			Blocks: s.Held.Blocks, BlockSize: s.Held.BlockSize,
			Batches: s.Feed.Batches, Events: s.Feed.Events, Gaps: s.Feed.Gaps, Replays: s.Feed.Replays,
			Resets: resets, Damaged: s.Feed.Damaged, Dropped: s.Feed.Dropped,
		})
	}
	if k.peers == nil {
		return list
	}
	for _, s := range k.peers.Sources() {
		if s.Via == kvsync.ViaFeed {
			continue // listed above
		}
		list = append(list, kvlookup.Source{
			Backend: s.Backend, Rank: s.Rank, By: s.Via + " " + s.Publisher, State: remoteSourceState(&s), Problem: s.Problem,
			Blocks: s.Blocks, BlockSize: s.BlockSize, Resets: map[string]uint64{},
		})
	}
	return list
}

func remoteSourceState(s *kvsync.SourceStatus) string {
	switch {
	case s.Live:
		return "live"
	case !s.Whole:
		return "replaying"
	}
	return "degraded"
}

// openTokenizers loads the local tokenizers. An unreadable one fails startup instead of causing
// fallbacks forever.
func (k *kvIndex) openTokenizers(guard func(func()) bool) (*tokens.Service, error) {
	c := k.settings.Index.Prompts
	models := make(map[string]tokens.Local)
	for model, dir := range k.settings.Index.Tokenizers {
		m, err := localtokens.Open(dir)
		if err != nil {
			return nil, fmt.Errorf("--tokenizer %s: %w", dir, err)
		}
		models[model] = m
		k.checkOrder(model, m)
	}
	c.Local = func(model string) tokens.Local { return cmp.Or(models[model], models[""]) }
	c.Guard = guard
	return tokens.New(c), nil
}

// checkOrder warns if the CBR orders tools and system text differently from the model's template.
func (k *kvIndex) checkOrder(model string, m *localtokens.Model) {
	printed, err := m.Order()
	if err != nil || model == "" {
		return
	}
	rules := cmp.Or(k.settings.Proxy.Rules[model], k.settings.Proxy.Rules[""])
	if order := rules.OrderOf(model); order != printed {
		k.log.Warn("the chat template's order of tools and system text differs from the gateway's: set --cbr-order on all nodes",
			"model", model, "flag", fmt.Sprintf("--cbr-order %s=%s", model, printed), "in_force", order.String())
	}
}

// Models are checked for a due self-test every selfTestPoll, and retested every selfTestInterval.
const (
	selfTestPoll     = 2 * time.Second
	selfTestInterval = 10 * time.Minute
)

// testTokenizers runs each covered model's self-test once an engine is available, and then
// periodically.
func (k *kvIndex) testTokenizers(ctx context.Context) {
	due, logged := make(map[string]time.Time), make(map[string]string)
	for range timing.Ticks(ctx, selfTestPoll) {
		for _, model := range k.pool.Models() {
			if engines := k.enginesOf(model); len(engines) > 0 && time.Now().After(due[model]) {
				due[model] = time.Now().Add(selfTestInterval)
				k.testTokenizer(ctx, model, engines, logged)
			}
		}
	}
}

// enginesOf returns a model's available backends, or nil if the index does not cover it.
func (k *kvIndex) enginesOf(model string) (engines []tokens.Engine) {
	members, _ := k.pool.Model(model)
	if !slices.ContainsFunc(members, (*fleet.Backend).Precise) {
		return nil
	}
	for _, routed := range members {
		if b := k.pool.Of(routed); b != nil && routed.Standing() == fleet.Available {
			engines = append(engines, b)
		}
	}
	return engines
}

// testTokenizer tests one model and logs the result if it changed.
func (k *kvIndex) testTokenizer(ctx context.Context, model string, engines []tokens.Engine, logged map[string]string) {
	report := k.tokens.SelfTest(ctx, model, engines)
	text := fmt.Sprintf("%+v", report)
	if ctx.Err() != nil || logged[model] == text {
		return
	}
	logged[model] = text
	if report.Method == "" {
		k.log.Warn("prompts can't be tokenized; routing by the block map", "model", model, "problem", report.Problem, "ways", report.Methods)
		return
	}
	for _, way := range report.Methods {
		if way.Method == "local" && way.State == "mismatch" {
			k.log.Warn("the tokenizer's directory does not match the engine and is not used", "model", model, "problem", way.Problem)
		}
	}
	k.log.Info("prompts are tokenized", "model", model, "way", report.Method, "ways", report.Methods)
}

package backend

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/refresh"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/router/fleet"
)

// fetchCards reads the engine's model list. An engine without that endpoint gives an empty list,
// and its models must be configured.
func (w *watcher) fetchCards(ctx context.Context) ([]dialect.ModelCard, error) {
	var list struct{ Data []json.RawMessage }
	status, err := w.get(ctx, dialect.ModelsPath, func(body []byte) error {
		if err := json.Unmarshal(body, &list); err != nil {
			return notAList(body, err)
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("read /v1/models: %w", err)
	case isMissingPath(status) && w.findsListBelowV1(ctx):
		return w.fetchCards(ctx)
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return nil, fmt.Errorf("read /v1/models: status %d: want the engine's key in api_key_file", status)
	case status != http.StatusOK && !isMissingPath(status):
		return nil, fmt.Errorf("read /v1/models: status %d", status)
	}
	return w.readCards(list.Data), nil
}

// readCards returns the models of a list that are within the bounds. It logs when the list begins
// to exceed them.
func (w *watcher) readCards(list []json.RawMessage) (cards []dialect.ModelCard) {
	ignored := 0
	for _, raw := range list {
		switch c := dialect.ReadCard(raw); {
		case c.ID == "":
		case len(c.ID) > maxModelBytes || len(cards) == maxModels:
			ignored++
		default:
			cards = append(cards, c)
		}
	}
	if ignored > 0 && !w.listWasCut {
		w.pool.log.Warn("backend lists too many models, or names that are too long: those are ignored",
			"backend", w.config.ID, "ignored", ignored, "max_models", maxModels, "max_name_bytes", maxModelBytes)
	}
	w.listWasCut = ignored > 0
	return dialect.AppendAliasCards(cards, maxModelBytes)
}

// notAList describes a response that is not a list of models.
func notAList(body []byte, err error) error {
	if bytes.HasPrefix(bytes.TrimSpace(body), []byte("<")) {
		return errors.New("the response is a web page, not a list of models: check that the URL points to an inference server")
	}
	return fmt.Errorf("the response is not a list of models: %w", err)
}

// setCards records what the engine listed when it was asked at the given time. names reports
// whether the served names have changed. bases is also true if only the cards' IDs, parents or
// aliases have. A configured list overrides the engine's list.
func (b *Backend) setCards(cards []dialect.ModelCard, at time.Time) (names, bases bool) {
	b.mu.Lock()
	configured := len(b.config.Models) > 0
	b.engine.Update(func(e *reported.Engine) {
		if !configured {
			e.Models.ForgetUnloadedAdapters(cards)
		}
		e.Process.RecordList(e.Models.Cards(), cards, at)
		bases = e.Models.SetCards(cards)
	})
	b.mu.Unlock()
	names = b.updateNames()
	b.shareOnDemandAdapters(cards)
	return names, names || bases
}

// setModels sets the names that the backend serves, and reports whether they have changed. onDemand
// are the names that it serves only by a prefix.
func (b *Backend) setModels(names []string, onDemand ...string) (changed bool) {
	b.engine.Update(func(e *reported.Engine) { changed = e.Models.SetNames(names, onDemand...) })
	return changed
}

// ModelCards merges what the backends list, by name: the first backend's card in the order of IDs,
// with the smallest max_model_len of all, which a request may rely on wherever it lands.
func (p *Pool) ModelCards() []dialect.ModelCard {
	merged := make(map[string]dialect.ModelCard)
	for _, b := range p.Backends() {
		for _, c := range b.Reported().Models.ServedCards() {
			if !c.IsUnlisted() {
				merged[c.ID] = mergeCards(merged[c.ID], c)
			}
		}
	}
	cards := slices.AppendSeq(make([]dialect.ModelCard, 0, len(merged)), maps.Values(merged))
	slices.SortFunc(cards, func(a, b dialect.ModelCard) int { return cmp.Compare(a.ID, b.ID) })
	return cards
}

func mergeCards(a, b dialect.ModelCard) dialect.ModelCard {
	length := a.MaxModelLen
	if length == 0 || (b.MaxModelLen > 0 && b.MaxModelLen < length) {
		length = b.MaxModelLen
	}
	return dialect.ModelCard{
		ID: b.ID, Object: "model",
		Created:     cmp.Or(a.Created, b.Created),
		OwnedBy:     ownedBy(a, b),
		Root:        cmp.Or(a.Root, b.Root),
		Parent:      cmp.Or(a.Parent, b.Parent),
		Extra:       mergeExtra(a, b),
		MaxModelLen: length,
	}
}

// ownedBy prefers an engine's value to the gateway's own.
func ownedBy(a, b dialect.ModelCard) string {
	if a.OwnedBy != "" && a.OwnedBy != ownerUnknown {
		return a.OwnedBy
	}
	return cmp.Or(b.OwnedBy, ownerUnknown)
}

// ownerUnknown is the owned_by of models that no engine has described.
const ownerUnknown = "kvca"

// mergeExtra merges engines' own fields. Each field keeps its first value, and the card with the
// shorter context comes first. A model counts as loaded if one engine has it loaded. a is the zero
// value before the first card.
func mergeExtra(a, b dialect.ModelCard) map[string]json.RawMessage {
	if a.ID == "" || len(a.Extra)+len(b.Extra) == 0 {
		return b.Extra
	}
	if length := b.ContextLength(); length > 0 && length < a.ContextLength() {
		a, b = b, a
	}
	all := make(map[string]json.RawMessage)
	maps.Copy(all, b.Extra)
	maps.Copy(all, a.Extra)
	dialect.MergeLoadStatus(all, a, b)
	return all
}

// ReportMissingModel takes a model off the backend's list after the engine has rejected it, as for
// an unloaded adapter, and schedules a new reading of the list. A configured list stays as it is.
func (b *Backend) ReportMissingModel(model string) {
	var isRemoved bool
	b.mu.Lock()
	if len(b.config.Models) == 0 {
		b.engine.Update(func(e *reported.Engine) { isRemoved = e.Models.RemoveName(model) })
	}
	b.mu.Unlock()
	if !isRemoved {
		return
	}
	b.pool.updateModels(b)
	b.pool.log.Info("backend no longer serves a model", "backend", b.config.ID, "model", model)
	b.inbox.relistNow()
}

const (
	// listTimeout bounds a request's wait for model lists.
	listTimeout = time.Second
	// maxListRequests bounds the requests for its model list that wait for a watcher.
	maxListRequests = 4
)

// modelSearch limits how often unknown names trigger a reading of the model lists. A refresh.Gate
// runs one round at a time, which concurrent callers share, and skips rounds beyond its rate. A
// Routine round may not use the gate's burst. A round whose Read returns true does not count toward
// the rate, so only the first find of a name may return that.
type modelSearch struct {
	gate     refresh.Gate
	unwaited refresh.Gate      // limits RefreshModels
	searched [64]atomic.Uint64 // hashes of names that were searched for
}

var nameSeed = maphash.MakeSeed()

// SearchModel reads the model lists again for a name that no backend serves, such as an adapter
// that has just been loaded. found reports whether a backend serves the name now. It takes 2 s at
// most, and does nothing while such names come more often than about once a second.
func (p *Pool) SearchModel(name string, found func() bool) {
	hash := maphash.String(nameSeed, name)
	searched := &p.search.searched[hash%uint64(len(p.search.searched))]
	p.search.gate.Run(refresh.Round{Engines: len(p.All()), Routine: searched.Load() == hash, Read: func() bool {
		if found() { // the previous round found it
			return true
		}
		ReadModels(p.Backends())
		isNew := found() && searched.Load() != hash // an engine may list a model that it rejects
		searched.Store(hash)
		return isNew
	}})
}

// RefreshModels triggers a reading of the model lists, about once a second at most, and does not
// wait for that.
func (p *Pool) RefreshModels() {
	p.search.unwaited.Run(refresh.Round{Engines: len(p.All()), Routine: true, Read: func() bool {
		requestModels(p.Backends())
		return false
	}})
}

// requestModels asks the watchers of those backends that are up to read their model lists. Each of
// them then sends once on the channel, which has capacity for all.
func requestModels(backends []*Backend) (done chan struct{}, asked int) {
	done = make(chan struct{}, len(backends))
	for _, b := range backends {
		if s := b.facts.Standing(); s == fleet.Starting || s == fleet.Unhealthy && !b.HasLostWeights() {
			continue
		}
		select {
		case b.inbox.listRequests <- done:
			asked++
		default: // the watcher already has readings queued
		}
	}
	return done, asked
}

// ReadModels reads the model lists of those backends that are up, and waits for a second at most.
func ReadModels(backends []*Backend) {
	done, asked := requestModels(backends)
	timeout := time.After(listTimeout)
	for range asked {
		select {
		case <-done:
		case <-timeout:
			return
		}
	}
}

// readProperties asks the engine for what its metrics lack. What is known stays if the engine does
// not respond.
func (w *watcher) readProperties(ctx context.Context, cards []dialect.ModelCard) {
	if w.propertiesFixed {
		return
	}
	w.keepAvoidingStuckModels(cards)
	properties, err := w.Dialect().ReadProperties(w.getter(ctx), cards)
	if err != nil {
		w.pool.log.Debug("cannot read backend properties", "backend", w.config.ID, "error", err)
		return
	}
	if properties.CutsPrompts {
		w.pool.hadCuttingEngine.Store(true)
	}
	w.Contexts.ApplyProperties(&properties, w.modelsAt)
	w.maySleep = properties.MaySleep
	w.propertiesFixed = properties.Fixed
	c := w.contextCheck.apply(properties.Capacity)
	if c.Loaded.From != "" {
		c.Loaded.Value = append(c.Loaded.Value, w.otherLoadedNames(c.Loaded.Value, cards)...)
	}
	properties.Capacity = c
	before := &w.Reported().Properties
	w.engine.Update(func(e *reported.Engine) { e.Properties = properties })
	changed := c.Kind.From != "" || before.Capacity.Kind.From != "" || before.Ranks != properties.Ranks || before.CheckpointPool != properties.CheckpointPool
	if changed {
		w.publishCapacity()
	}
}

// keepAvoidingStuckModels prolongs the avoidance of each model that has failed here and is still
// listed as loading. llama.cpp's router lists a damaged model as loading forever, and holds its
// requests.
func (w *watcher) keepAvoidingStuckModels(cards []dialect.ModelCard) {
	for _, card := range cards {
		if scope := (Scope{Model: card.ID}); dialect.IsLoading(card) && w.pool.AvoidReason(w.facts, scope) != "" {
			w.pool.Avoid(w.facts, scope, failingModelTime)
		}
	}
}

// otherLoadedNames returns the configured names that count as loaded too: Ollama's without their
// default tag, and those that the engine does not list and so reports nothing about.
func (w *watcher) otherLoadedNames(loaded []string, cards []dialect.ModelCard) []string {
	listed := reported.CardNames(cards)
	return slices.DeleteFunc(slices.Clone(w.Config().Models), func(name string) bool {
		tagged := name + dialect.DefaultTag
		return slices.Contains(listed, name) || slices.Contains(listed, tagged) && !slices.Contains(loaded, tagged)
	})
}

// getter lets a dialect ask the engine, on the watcher's connection.
func (w *watcher) getter(ctx context.Context) dialect.Getter {
	return func(path string, into any) error {
		status, err := w.get(ctx, path, func(body []byte) error { return json.Unmarshal(body, into) })
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		if status >= http.StatusInternalServerError {
			return fmt.Errorf("read %s: status %d, want 200", path, status)
		}
		return nil
	}
}

// letsSleep reports whether a scrape must be skipped. llama.cpp counts a request for its metrics as
// work, so it would never fall asleep, or load its model again.
func (w *watcher) letsSleep() bool {
	load := &w.Reported().Load
	busy := load.Running+load.Waiting > 0
	return w.maySleep && !busy && !w.servedSinceProbe.Load() && w.isHealthy() && w.pool.registry.Active(w.facts) == 0
}

// MayCutPrompts is false until an engine of the pool is known to truncate long prompts.
func (p *Pool) MayCutPrompts() bool { return p.hadCuttingEngine.Load() }

// ReportContextLoaded records that the response to a request has begun. numCtx is the context that
// the request asked Ollama for, or 0. If the request may have changed the loaded context, the
// context is read at once.
func (b *Backend) ReportContextLoaded(model string, numCtx int64) {
	if b.Contexts.RecordResponse(model, numCtx, time.Now()) {
		b.inbox.relistNow()
	}
}

// ReadLoadedContext is ReportContextLoaded for a request without num_ctx, and waits for the reading
// for a second at most.
func (b *Backend) ReadLoadedContext(model string) {
	b.ReportContextLoaded(model, 0)
	ReadModels([]*Backend{b})
}

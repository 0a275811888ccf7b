package backend

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/observation"
	"kvca/proxy/backend/reported"
	"kvca/state/ring"
)

const (
	// maxObservations bounds the observations that wait for a busy watcher. Further ones are
	// dropped, which costs a probe at most.
	maxObservations = 8
	// takeoverStep is how late an observation may be before the next node probes.
	takeoverStep = 200 * time.Millisecond
	// pathCheckers is how many nodes' worth of health checks an engine gets at most from nodes that
	// only test their own path. With 64 nodes each of them does that every fourth HealthInterval.
	pathCheckers = 16
	// silenceCheckers is the same for checks that silent requests cause. A non-streaming request is
	// silent until its response is complete.
	silenceCheckers = 24
)

// PeerObservation is what a peer's PoolConfig.OnObservation has got.
type PeerObservation struct {
	Body []byte
	// Place is this node's position in the order of takeover if the sender stops reporting, counted
	// from 1.
	Place int
	// Nodes counts the sender and all its receivers.
	Nodes int
}

// received is a peer's observation on its way to the watcher.
type received struct {
	observation.Observation
	position, nodes int
	at              time.Time
}

// TakeObservation hands a peer's probe of a backend to its watcher. It does not wait, and keeps
// nothing of the body. It fails only for a malformed body, and ignores one of an unknown backend,
// another URL or another release.
func (p *Pool) TakeObservation(id string, from PeerObservation) error {
	o, err := observation.Read(from.Body)
	if errors.Is(err, observation.ErrOtherRelease) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read a peer's probe result for backend %s: %w", id, err)
	}
	if b := p.Get(id); b != nil && o.Address == b.addressHash() {
		select {
		case b.inbox.observations <- &received{Observation: o, position: from.Place, nodes: from.Nodes, at: time.Now()}:
		default:
		}
	}
	return nil
}

func (b *Backend) addressHash() uint64 { return ring.Key(b.base.String()) }

// sharedProbes is a watcher's state for sharing probes with the cluster.
type sharedProbes struct {
	turns [observation.Kinds]probeTurn
	// nodes is how many nodes share the health checks, and position is this node's position among
	// them. Both come from the last PeerObservation of the health.
	nodes, position int
	// silenceCheckedAt is when a silent request last caused a health check.
	silenceCheckedAt time.Time
	// modelsDigest summarizes this node's last reading of the models. It is 0 if that has failed or
	// may be outdated.
	modelsDigest uint64
	// modelsSettings is the watcher's listSettings at that reading.
	modelsSettings string
	// unconfirmedStart is the start of an engine process that only a peer has seen, and
	// unconfirmedAt is when the peer first reported it.
	unconfirmedStart float64
	unconfirmedAt    time.Time
}

// probeTurn says which node does the next probe of one kind. Both times are exact, and are not
// rounded to the pool's tick.
type probeTurn struct {
	// promised is the time that this node has announced to its peers for its next probe.
	promised time.Time
	// coveredUntil is when this node steps in, unless a peer reports again.
	coveredUntil time.Time
}

// isCovered reports whether a peer does this kind of probe for this node.
func (w *watcher) isCovered(kind observation.Kind) bool {
	return time.Now().Before(w.shared.turns[kind].coveredUntil)
}

// untilNextTurn returns the time until an announced probe is due, or until this node must take over
// from a peer.
func (w *watcher) untilNextTurn() time.Duration {
	wait := time.Duration(math.MaxInt64)
	for _, turn := range w.shared.turns {
		for _, at := range [...]time.Time{turn.promised, turn.coveredUntil} {
			if until := time.Until(at); until > 0 {
				wait = min(wait, until)
			}
		}
	}
	return wait
}

// share reports a probe to the peers, with the time at which the next one is due. A node reports
// nothing while a peer probes for it.
func (w *watcher) share(o *observation.Observation, began, due time.Time) {
	publish := w.pool.config.OnObservation
	if publish == nil || w.isCovered(o.Kind) {
		return
	}
	o.Address = w.addressHash()
	o.Took = time.Since(began)
	o.Next = max(w.untilTick(due), 0)
	body := o.Append(nil)
	if _, err := observation.Read(body); err != nil {
		return // the figures are out of bounds, so each node reads them itself
	}
	w.shared.turns[o.Kind].promised = time.Now().Add(o.Next)
	publish(w.config.ID, body)
}

// cover leaves the next probe to a peer, and returns when this node steps in. interval is the
// longest that this node would accept between two probes.
//
// The next node steps in first, so that one node replaces a lost one. Scrapes are costly, so the
// next two nodes follow a step later, then four, and so on. The other probes are cheap, and a hang
// must be found at once, so all further nodes take the second step.
func (w *watcher) cover(r *received, interval time.Duration) time.Time {
	steps := min(r.position, 2)
	if r.Kind == observation.Metrics {
		steps = bits.Len(uint(r.position))
	}
	longest := interval + interval/10 + idleTick // with the sender's jitter and tick
	wait := min(r.Next, longest) + min(r.Took, w.pool.config.HealthTimeout) + time.Duration(steps)*takeoverStep
	w.shared.turns[r.Kind].coveredUntil = r.at.Add(wait)
	return r.at.Add(wait)
}

// takeWaitingObservations applies the observations that arrived while the watcher was busy.
func (w *watcher) takeWaitingObservations(ctx context.Context) {
	for range len(w.inbox.observations) {
		w.takeObservation(ctx, <-w.inbox.observations)
	}
}

// takeObservation uses a peer's probe in place of this node's next one, if it agrees with what this
// node has seen. Otherwise this node's probe stays due.
func (w *watcher) takeObservation(ctx context.Context, r *received) {
	switch r.Kind {
	case observation.Health:
		w.takeHealth(r)
	case observation.Metrics:
		w.takeScrape(ctx, r)
	case observation.Models:
		w.takeModels(r)
	}
}

// The digests of health checks. They are part of the peer protocol.
const (
	healthUnsettled uint64 = iota // each node checks for itself
	healthUp
	healthPaused
	healthAsleep
	healthLoading
)

// healthDigest returns what the engine itself has reported, once this node has drawn its
// conclusion. A failure may lie in one node's path, so it is not reported to the other nodes.
func (w *watcher) healthDigest() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	isUp, result := w.cond.IsUp(), w.cond.LatestProbe()
	switch {
	case isUp && result == health.ProbeOK && w.cond.Pause.Unverified:
		return healthUnsettled
	case isUp && result == health.ProbeOK && w.cond.Pause.Paused:
		return healthPaused
	case isUp && result == health.ProbeOK:
		return healthUp
	case !isUp && result == health.ProbeAsleep:
		return healthAsleep
	case !isUp && result == health.ProbeLoading:
		return healthLoading
	}
	return healthUnsettled
}

// beginHealthCheck reports whether the check only tests this node's path.
func (w *watcher) beginHealthCheck() (onlyPath bool) {
	onlyPath = w.reliesOnPeerHealth()
	w.healthAsked = false
	w.probedAt = time.Now()
	if _, askedAt := w.client.Contact(); !askedAt.IsZero() && time.Since(askedAt) >= w.pool.config.HealthInterval {
		w.shared.silenceCheckedAt = w.probedAt
	}
	return onlyPath
}

// shareHealth follows each of this node's health checks.
func (w *watcher) shareHealth() {
	if digest := w.healthDigest(); digest != healthUnsettled {
		w.share(&observation.Observation{Kind: observation.Health, Digest: digest}, w.probedAt, w.nextHealth)
	}
}

func (w *watcher) takeHealth(r *received) {
	if r.Digest == healthUnsettled || r.Digest != w.healthDigest() {
		return
	}
	w.cover(r, w.healthInterval())
	w.shared.nodes = r.nodes
	w.shared.position = r.position
	w.servedSinceProbe.Store(false) // an earlier response excuses no later timeout
	w.client.MarkAliveAtPeer()
	w.resumeTransfers()
}

// reliesOnPeerHealth reports whether a peer checks the engine's health, and this node has no cause
// for a check of its own.
func (w *watcher) reliesOnPeerHealth() bool {
	return w.isCovered(observation.Health) && !w.healthAsked && !w.degraded.Load()
}

// dueHealth returns the time of the next health check. While a peer checks the engine, this node
// only tests its own path. Any response does that too. So it checks when a request has had no sign
// of life for a HealthInterval, or when the engine has long been silent.
func (w *watcher) dueHealth() time.Time {
	if !w.reliesOnPeerHealth() {
		return w.nextHealth
	}
	usual := w.pool.config.HealthInterval
	lastSeenAt, askedAt := w.client.Contact()
	due := w.shared.turns[observation.Health].coveredUntil
	if !askedAt.IsZero() {
		allowed := w.shared.silenceCheckedAt.Add(usual * time.Duration(w.shared.nodes) / silenceCheckers)
		due = earliest(due, latest(askedAt.Add(usual), allowed))
	}
	pathDue := w.shared.duePathCheck(latest(lastSeenAt, w.probedAt), usual)
	// This node's turn may come early.
	return earliest(latest(due, w.nextHealth), latest(pathDue, w.nextHealth.Add(-usual/2)))
}

// duePathCheck returns when this node tests its path, after its last contact with the engine. The
// nodes take turns by the wall clock, so that one of them soon finds a dead engine: eight nodes
// with an interval of 2 s check it about every 0.3 s. Clocks that differ only make the gaps uneven.
// A node whose turn is too far off comes a little closer to it with each check.
func (s *sharedProbes) duePathCheck(contact time.Time, interval time.Duration) time.Time {
	period := interval * time.Duration(max(s.nodes, pathCheckers)) / pathCheckers
	offset := period * time.Duration(s.position) / time.Duration(max(s.nodes-1, s.position, 1))
	soonest := contact.Add(period / 2)
	untilTurn := (period + offset - time.Duration(soonest.UnixNano())%period) % period
	return earliest(soonest.Add(untilTurn), contact.Add(period+period/10))
}

// shareScrape follows each of this node's scrapes, before that is applied. Each node inspects an
// engine that starts or returns.
func (w *watcher) shareScrape(s observation.Scrape, began time.Time) {
	if !w.isHealthy() {
		return
	}
	s.Booked = max(s.Booked, w.ownSequences())
	s.Every = w.scrapeEvery
	w.share(&observation.Observation{Kind: observation.Metrics, Scrape: s}, began, w.nextScrape)
}

// errPeerScrape represents the error of a peer's scrape.
var errPeerScrape = errors.New("a peer got no readable response")

// takeScrape applies a peer's scrape. A failed one counts only if this node's last scrape has
// failed in the same way.
func (w *watcher) takeScrape(ctx context.Context, r *received) {
	s, usual := &r.Scrape, w.pool.config.ScrapeInterval
	if !w.isHealthy() || w.inbox.suspected.Load() || s.Status != http.StatusOK && s.Status != w.scrapeStatus {
		return
	}
	if s.Status == http.StatusOK && !w.acceptProcess(&s.Load) {
		w.nextScrape = earliest(w.nextScrape, w.ownScrapeAt.Add(usual))
		return
	}
	slowest := w.pool.config.idleScrapeInterval()
	if noMetrics(s.Status) {
		slowest = max(slowest, noMetricsRetry)
	}
	w.scrapeEvery = min(max(s.Every, usual), slowest)
	w.nextScrape = w.cover(r, w.scrapeEvery)
	if time.Since(w.scrapeEndedAt) < usual/2 || time.Since(r.at) > usual/2 {
		return // the learners expect a fresh reading each interval
	}
	var err error
	if s.Status == 0 {
		err = errPeerScrape
	}
	w.applyScrape(ctx, s, err)
}

// acceptProcess reports whether a peer's reading continues those that this node has. Only a node's
// own scrape may show a restart or sleep: a reading that was overtaken on its way has lower
// counters, and would invalidate the engine's cache on all nodes.
//
// An engine may have several API processes. A later start is one of those if this node's own scrape
// has found no restart since.
func (w *watcher) acceptProcess(load *dialect.Load) bool {
	_, hasGrown := load.Counters.Since(w.Reported().Load.Counters)
	// Start is when a process began, in seconds. w.start is the start of the engine as known so
	// far, and w.lastStart is the start in the last scrape. Work and the counters only grow within
	// one process.
	shared := &w.shared
	switch {
	case load.Asleep:
		return false
	case load.Start == w.lastStart:
		return hasGrown && load.Work >= w.work
	case math.Abs(load.Start-w.start) > maxWorkerStartGap:
		return false
	case load.Start <= w.start+startPrecision:
		return true
	case load.Start != shared.unconfirmedStart:
		shared.unconfirmedStart = load.Start
		shared.unconfirmedAt = time.Now()
		return false
	case w.ownScrapeAt.Before(shared.unconfirmedAt):
		return false
	}
	w.start = load.Start
	return true
}

// beginModelReading forgets the last reading, which no peer can confirm any more.
func (w *watcher) beginModelReading() {
	w.modelsAt = time.Now()
	w.shared.modelsDigest = 0
	w.shared.modelsSettings = w.listSettings()
}

// listSettings summarizes the settings that decide what this node reads with the model list, and
// how it interprets them.
func (w *watcher) listSettings() string { return fmt.Sprint(w.Config().Models, w.pool.MayHaveRoles()) }

// shareModels follows each reading of the models that has taken effect.
func (w *watcher) shareModels() {
	if w.pool.config.OnObservation == nil {
		return
	}
	w.shared.modelsDigest = w.digestModels()
	w.share(&observation.Observation{Kind: observation.Models, Digest: w.shared.modelsDigest}, w.modelsAt, w.nextModels)
}

// digestModels is a hash of the model list, all that is read with it, and this node's key: another
// key may see other models, or be rejected. It has only 16 bits of the key's hash, so that it can't
// serve to guess the key.
func (w *watcher) digestModels() uint64 {
	e := w.Reported()
	cards, properties := slices.Clone(e.Models.Cards()), e.Properties.Capacity
	facts := []any{e.Properties.Ranks, e.Properties.BootstrapPort, e.Version, e.Role.Mode, e.Role.Version, w.maySleep}
	for i := range cards {
		cards[i].Created = 0 // vLLM gives the time of each response
	}
	// Ollama orders them by their last use.
	properties.Loaded.Value = slices.Sorted(slices.Values(properties.Loaded.Value))
	sent := cmp.Or(w.acceptedKey(), new(apiKey))
	key := sha256.Sum256(fmt.Append(nil, sent.header, sent.value))
	var text bytes.Buffer
	if err := json.NewEncoder(&text).Encode([]any{cards, properties, facts, key[:2]}); err != nil {
		return 0
	}
	sum := sha256.Sum256(text.Bytes())
	return binary.LittleEndian.Uint64(sum[:])
}

// takeModels renews this node's list if a peer has read the same. Peers send no list: each node
// reads one that has changed.
func (w *watcher) takeModels(r *received) {
	if r.Digest == 0 || r.Digest != w.shared.modelsDigest || w.listSettings() != w.shared.modelsSettings || !w.isHealthy() {
		return
	}
	w.nextModels = w.cover(r, modelsInterval)
	if w.facts.LoadsOnDemand() {
		// Like this node's own reading, this ends the router's assumptions about loaded models.
		w.publishCapacity()
	}
	askedAt := r.at.Add(-r.Took - leastModelsGap) // at the earliest, since the link takes time too
	if len(w.Reported().Models.Cards()) > 0 {
		w.listedAt = latest(w.listedAt, askedAt)
		w.engine.Update(func(e *reported.Engine) { e.Process.ListedAt = w.listedAt })
	}
}

func earliest(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

package proxy

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/place"
	"kvca/router/queue"
	"kvca/state/blockmap"
)

const (
	// diagnoseEvery is how often the peers are asked for their figures, and findings are logged.
	diagnoseEvery = 5 * time.Second
	// Large clusters ask less often: each of these bytes of reports adds a second, up to maxDiagnosePause.
	reportBytesPerSecond = 100 << 10
	maxDiagnosePause     = 20 * time.Second
)

// BackendReport encodes what this node has counted of its backends in the last minute, for its peers' Diagnose.
func (p *Proxy) BackendReport() []byte {
	notes := p.statusNotes()
	return p.backendStats.Report(notes.Settings.Refusals, notes.Lag, notes.Faults)
}

// Diagnose keeps the backends' figures those of the whole cluster, and logs the findings, until ctx ends.
// askPeers returns each peer's BackendReport by its name, nil for one that gave none. It is nil for a node
// without peers.
func (p *Proxy) Diagnose(ctx context.Context, m *blockmap.Map, askPeers func(context.Context) map[string][]byte) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { p.watchTimers(ctx) })
	var log finding.Log
	var takingTurns []string
	for pause := diagnoseEvery; timing.Sleep(ctx, pause); {
		if askPeers != nil {
			reports, bytes := askPeers(ctx), 0
			p.backendStats.SetPeers(reports)
			for _, report := range reports {
				bytes += len(report)
			}
			pause = min(diagnoseEvery+time.Duration(bytes/reportBytesPerSecond)*time.Second, maxDiagnosePause)
		}
		p.backendStats.Forget(func(id string) bool { return p.env.Pool.Get(id) == nil })
		p.backendStats.Trials.SetGroups(p.statusSources().GroupsOfModels())
		p.forgetAccounts()
		log.Write(p.env.Logger, p.currentFindings(m), time.Now())
		takingTurns = p.logTurns(takingTurns)
	}
}

// logTurns returns the models whose agents take turns under --session-wait auto, and logs how that differs from before.
func (p *Proxy) logTurns(before []string) (models []string) {
	isAuto := p.config().SessionWait == router.AutoSessionWait
	for _, model := range p.env.Pool.Models() {
		var turns place.Turns
		if isAuto {
			turns = p.env.Router.Turns(model)
		}
		if turns.Active {
			models = append(models, model)
		}
		switch wasActive := slices.Contains(before, model); {
		case turns.Active && !wasActive:
			p.env.Logger.Info("agents take turns at the caches", "model", model)
		case wasActive && !turns.Active:
			p.env.Logger.Info("agents no longer take turns", "model", model, "clients_left", turns.ClientsLeft, "peer_differs", turns.PeerDiffers)
		}
	}
	return models
}

// watchTimers measures how late this node's timers are, until ctx ends. They are late when the node lacks CPU.
func (p *Proxy) watchTimers(ctx context.Context) {
	const every = 500 * time.Millisecond
	for due := time.Now().Add(every); timing.Sleep(ctx, every); due = time.Now().Add(every) {
		p.timerLag.Add(due, time.Now())
	}
}

// lag returns the zero value while this node keeps up.
func (p *Proxy) lag() backendstats.Lag {
	l := backendstats.Lag{Timers: p.timerLag.Lasting(time.Now())}
	for _, q := range []*queue.Queue{p.env.Queue, p.env.SessionQueue} {
		if q != nil {
			l.Queue = max(l.Queue, q.Lag())
		}
	}
	return l
}

func (p *Proxy) currentFindings(m *blockmap.Map) []finding.Finding {
	return p.statusSources().Findings(m, new(p.statusNotes()))
}

const (
	// cutShortMemory is for how long a turn that was served without a place explains an overload.
	cutShortMemory = 3 * time.Minute
	// advisedPrefills is the least --session-wait that is advised, as a multiple of the time to compute all waiting prompts. Each turn that
	// is served at the limit costs a whole prefill, and those should take a quarter of the engines' time at most.
	advisedPrefills = 4
)

// overloadAdvice says what to do about a model whose sessions evict each other, so that their prompts are computed again and again. It
// returns "" if turns are held and nothing hinders that, since the overload then ends. holdingPays says that holding turns would raise the
// throughput.
func (p *Proxy) overloadAdvice(model string, holdingPays bool) string {
	wait, pool := p.config().SessionWait, p.env.Pool.SlotSharing(model).Pool
	members, _ := p.env.Pool.Model(pool)
	var turns place.Turns
	if wait == router.AutoSessionWait {
		turns = p.env.Router.Turns(model)
	}
	holds, holdMore := wait > 0 || turns.Active, clusterstatus.AdviceToHoldMore(wait, p.MaxActive(), turns)
	// A turn is served without a place when its wait reaches --session-wait (at the limit), or when the node can hold no more (full).
	lastAtLimit, lastFull := p.env.Waiting.ServedWithoutPlace()
	switch policy := p.env.Router.PolicyOf(model); {
	case time.Since(lastFull) < cutShortMemory:
		return fmt.Sprintf("turns are served at once because this node holds all that it may, %d turns or their part of --body-budget: raise --body-budget, or add nodes or engines", maxHeldTurns)
	case policy != "cost" && wait == 0:
		return fmt.Sprintf("use --policy cost in place of %s, with --session-wait auto, or add engines", policy)
	case policy != "cost":
		return fmt.Sprintf("use --policy cost in place of %s, or add engines", policy)
	case !holds && !holdingPays: // while turns are held, the places of all nodes tell
		return "add engines or cache: sessions pause for too long against the time of a prefill, so holding their turns would not raise throughput"
	case turns.ClientsLeft:
		return "add engines or cache: agents take no turns for an hour, because held clients have left; check the timeouts of those clients, and of proxies in front"
	case turns.DurationHoldsMore && turns.PeerDiffers:
		return "give all nodes the same release and the same --session-wait, so that agents take turns, or add engines"
	case holdMore != "":
		return "add engines or cache, or let more sessions take turns: " + holdMore
	case holds && time.Since(lastAtLimit) < cutShortMemory:
		longest := waiting.LongestHold(wait)
		enough := max(advisedPrefills*p.env.Router.WaitersPrefill(pool, members), 2*longest).Round(time.Second)
		return fmt.Sprintf("a wait of %v is too short for this load, so turns are served before they have a place: raise --session-wait to %v if clients wait that long, or add engines", longest, enough)
	case !p.env.Router.CanHold(pool, members):
		return "--session-wait holds nothing, because the size of a cache is unknown or sessions pause for long: set the backends' cache_tokens, or add engines"
	case !holds:
		return "add engines or cache"
	}
	return ""
}

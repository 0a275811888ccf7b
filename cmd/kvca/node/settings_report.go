package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"kvca/cluster/fleetsync"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/filewatch"
	"kvca/internal/timing"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
)

// settingsReporter reports what is in effect on a node: to its findings, to GET /config, and to its
// peers, which compare that with their own.
type settingsReporter struct {
	node        *Node
	differences differences

	// publishing guards what follows, which belongs to publish. reloaded has the compared settings
	// that only a new version changes.
	publishing sync.Mutex
	published  version
	reloaded   map[string]string
	mayLead    bool
}

// version identifies everything that is in effect on a node.
type version struct {
	settings *config.Settings
	tenants  *tenant.Roster
}

// settingsReport tells the findings what only the node knows about its settings.
func (r *settingsReporter) settingsReport() finding.SettingsReport {
	return finding.SettingsReport{Refusals: r.refusals(), UnknownModels: r.unknownModels(), NeedsRestart: r.node.current.Load().NeedsRestart, Membership: r.node.membership()}
}

// refusedFiles returns the flags whose files have changes that are not in effect.
func (r *settingsReporter) refusedFiles() (flags []string) {
	if r.node.reloader.lastReloadError() != nil {
		flags = append(flags, "--config")
	}
	if tenants := r.node.tenants(); tenants != nil && tenants.HasFaults() {
		flags = append(flags, "--keys-file")
	}
	flags = append(flags, r.node.files.refused()...)
	slices.Sort(flags)
	return slices.Compact(flags) // two listeners may share a certificate
}

// refusals says why files are among refusedFiles, where that is known, by their flags.
func (r *settingsReporter) refusals() map[string]backendstats.FileRefusal {
	refusals := make(map[string]backendstats.FileRefusal)
	err := r.node.reloader.lastReloadError()
	if restart, ok := errors.AsType[*config.RestartError](err); ok {
		refusals["--config"] = backendstats.FileRefusal{NeedRestart: restart.NeedRestart.Keys(), HeldBack: restart.HeldBack.Keys(), DropsKeys: restart.DropsKeys}
	}
	if faults, ok := errors.AsType[config.Faults](err); ok {
		refusals["--config"] = backendstats.FileRefusal{Faults: faults.Places()}
	}
	if tenants := r.node.tenants(); tenants != nil && tenants.HasFaults() {
		var places []string
		for _, line := range tenants.FaultLines() {
			places = append(places, fmt.Sprint("line ", line))
		}
		refusals["--keys-file"] = backendstats.FileRefusal{Faults: places}
	}
	return refusals
}

// InForce is the response of GET /config: what a running node uses, whatever its files say now.
type InForce struct {
	Node string `json:"node"`
	// Settings is a configuration file, with each value's origin as a comment.
	Settings string `json:"settings"`
	// Backends are those that the settings and the discovery files list, or that were added by
	// command, and that the node has.
	Backends []ListedBackend `json:"backends"`
	// Added are the IDs of those that no file lists. Removed are the IDs of listed ones that were
	// removed by command.
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
	// Tenants is nil on a node that checks no keys.
	Tenants []tenant.Description `json:"tenants,omitempty"`
	// Learned are the IDs of the backends that come from peers.
	Learned []string `json:"learned,omitempty"`
	// Refused are the flags whose files have changes that are not in effect.
	Refused []string `json:"refused,omitempty"`
}

// describeBackends sets Backends, Added and Removed.
func (r *settingsReporter) describeBackends(answer *InForce) {
	answer.Backends = []ListedBackend{}
	isListed := make(map[string]bool)
	for _, listed := range r.listedBackends() {
		isListed[listed.ID] = true
		if r.node.pool.Get(listed.ID) == nil && !r.node.discovering() {
			answer.Removed = append(answer.Removed, listed.ID)
		}
	}
	simulated := byID(r.node.SimulatedBackends())
	for _, b := range r.node.pool.Backends() {
		c := b.Config()
		_, isSimulated := simulated[c.ID]
		isAdded := !isListed[c.ID] && !isSimulated && !c.Learned && !r.node.discovery.Manages(c.ID)
		if c.Learned {
			answer.Learned = append(answer.Learned, c.ID)
		}
		if isAdded {
			answer.Added = append(answer.Added, c.ID)
		}
		if isAdded || isListed[c.ID] {
			answer.Backends = append(answer.Backends, listedBackend(&c))
		}
	}
	slices.Sort(answer.Added)
	slices.Sort(answer.Learned)
	slices.SortFunc(answer.Backends, func(a, b ListedBackend) int { return strings.Compare(a.ID, b.ID) })
}

// serveInForce serves GET /config. ?changed=true leaves out the defaults.
func (r *settingsReporter) serveInForce(w http.ResponseWriter, request *http.Request) {
	answer := InForce{Node: r.node.settings.Proxy.Node, Refused: r.refusedFiles()}
	r.describeBackends(&answer)
	own, overrides := r.node.current.Load(), config.Overrides{Removed: answer.Removed}
	overrides.MaxActive, overrides.Leader = r.node.leadingMaxActive(own.Proxy.MaxActive)
	var settings strings.Builder
	// A Builder never fails.
	_ = own.ShowInForce(&settings, request.URL.Query().Get("changed") == "true", overrides)
	answer.Settings = settings.String()
	if tenants := r.node.tenants(); tenants != nil {
		answer.Tenants = tenants.Describe(r.digestSecret())
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(answer) // a failed write means that the client is gone
}

// comparedSettings returns the settings in effect that should be equal on all nodes.
func (r *settingsReporter) comparedSettings() map[string]string {
	settings := r.node.current.Load().ComparedWithPeers()
	if tenants := r.node.tenants(); tenants != nil {
		settings[fleetsync.KeysSetting] = tenant.DigestSettings(tenants.Tenants())
	}
	return settings
}

// secretSettings returns the digests of the keys and the salts, which status does not show.
func (r *settingsReporter) secretSettings() map[string]string {
	d := tenant.SecretDigests{}
	if tenants := r.node.tenants(); tenants != nil {
		d = tenants.Digests(r.digestSecret())
	}
	return map[string]string{
		"keys":        fleetsync.HiddenValue(strconv.Itoa(d.KeyCount), d.Keys),
		"cache salts": fleetsync.HiddenValue("", d.Salts),
	}
}

// digestSecret keys the digests of secrets, and the encryption of tenants. It is the same on all
// nodes of a cluster.
func (r *settingsReporter) digestSecret() []byte {
	return tenant.DigestSecret(r.node.settings.Proxy.Key)
}

// listedBackends returns the backends of the settings and of the discovery files, sorted by ID.
func (r *settingsReporter) listedBackends() []ListedBackend {
	list := []ListedBackend{}
	for _, c := range slices.Concat(r.node.current.Load().Backends, r.node.discovery.Listed()) {
		list = append(list, listedBackend(&c))
	}
	slices.SortStableFunc(list, func(a, b ListedBackend) int { return strings.Compare(a.ID, b.ID) })
	return list
}

// fleetSettings returns the listed backends and the other sources. A node that learns backends from
// its peers has nothing to compare. Neither has one that simulates backends, since no peer's list
// can equal its own.
func (r *settingsReporter) fleetSettings() map[string]string {
	s := r.node.current.Load()
	if s.LearnsBackends() || s.Simulate > 0 || r.node.discovering() {
		return nil
	}
	backends := r.listedBackends()
	return map[string]string{
		"backends": fleetsync.HiddenValue(strconv.Itoa(len(backends)), digestOfBackends(backends)),
		"discover": fleetsync.HiddenValue("", digestOf(sourcesWithoutFiles(s))),
	}
}

// sourcesWithoutFiles returns the values of --discover that mean the same on every host, sorted.
func sourcesWithoutFiles(s *config.Settings) []string {
	return slices.DeleteFunc(slices.Sorted(slices.Values(s.Discover)), func(spec string) bool { return strings.HasPrefix(spec, "file:") })
}

func digestOf(value any) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%+v", value))
	return hex.EncodeToString(sum[:8])
}

// compareWithPeers tells the peers what is in effect here, and notes how they differ, until ctx
// ends.
func (r *settingsReporter) compareWithPeers(ctx context.Context) {
	var compared time.Time
	for range timing.Ticks(ctx, followEvery) {
		isDue := time.Since(compared) >= filewatch.Interval
		r.publish(isDue)
		if isDue {
			compared = time.Now()
			r.differences.update(compared, r.node.peers.Settings.DifferingSettings())
		}
	}
}

// publish notifies the peers of a new version. With withFleet it also looks for changes of the
// listed backends. The settings of SetSettings are compared with all peers. One of SetMoreSettings
// is compared only with peers that have its name, so that a new release may add some.
func (r *settingsReporter) publish(withFleet bool) {
	r.publishing.Lock()
	defer r.publishing.Unlock()
	learner := r.node.learner
	learner.announceKeys()
	current := version{settings: r.node.current.Load()}
	if tenants := r.node.tenants(); tenants != nil {
		current.tenants = tenants.Roster()
	}
	mayLead := learner.hasClustersMaxActive(current.settings)
	if current == r.published && mayLead == r.mayLead && !withFleet {
		return
	}
	r.mayLead = mayLead
	r.node.announceListed()
	learner.offerEngines(current.settings)
	if current != r.published {
		r.published = current
		learner.offerSettings(current.settings)
		r.node.peers.Settings.SetSettings(r.comparedSettings())
		r.reloaded = current.settings.MoreComparedWithPeers()
		maps.Copy(r.reloaded, r.secretSettings())
	}
	more := maps.Clone(r.reloaded)
	if !mayLead {
		more[fleetsync.AwaitsSettings] = ""
	}
	maps.Copy(more, r.fleetSettings())
	r.node.peers.Settings.SetMoreSettings(more)
}

// differenceGrace is how long nodes may differ without a finding. A reload takes up to 4 s, and its
// news 2 s more.
const differenceGrace = 10 * time.Second

// differences remembers since when each peer has differed from this node in each part. It is safe
// for concurrent use.
type differences struct {
	mu      sync.Mutex
	since   map[peerPart]time.Time
	lasting map[string][]string
}

type peerPart struct{ peer, part string }

// update records the parts in which each peer differs now.
func (d *differences) update(now time.Time, parts map[string][]string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.since
	d.since, d.lasting = make(map[peerPart]time.Time), make(map[string][]string)
	for peer, list := range parts {
		for _, part := range list {
			since, known := before[peerPart{peer, part}]
			if !known {
				since = now
			}
			d.since[peerPart{peer, part}] = since
			if now.Sub(since) >= differenceGrace {
				d.lasting[peer] = append(d.lasting[peer], part)
			}
		}
	}
}

// list returns the parts in which each peer has differed for differenceGrace or longer.
func (d *differences) list() map[string][]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.lasting)
}

// unknownModels returns finding.SettingsReport.UnknownModels. It has none while a backend has yet
// to list its models.
func (r *settingsReporter) unknownModels() []string {
	if r.node.discovering() || !r.node.pool.HasListedModels() {
		return nil
	}
	var tenants []*tenant.Tenant
	if directory := r.node.tenants(); directory != nil {
		tenants = directory.Tenants()
	}
	return findUnknownModels(r.node.current.Load(), tenants, func(model string) bool {
		_, isKnown := r.node.pool.Model(r.node.pool.ListedName(model))
		return isKnown
	})
}

// findUnknownModels lists each unknown model with the setting that names it, sorted. It skips
// prefixes, and "" for all models. isKnown is true for the backends' names only. An alias counts as
// unknown, except for a tenant that may use its model.
func findUnknownModels(s *config.Settings, tenants []*tenant.Tenant, isKnown func(model string) bool) (list []string) {
	check := func(setting string, models ...string) {
		for _, model := range models {
			switch {
			case model == "", strings.HasSuffix(model, "*"), isKnown(model):
			case s.Proxy.Aliases[model] != "":
				list = append(list, fmt.Sprintf("the alias %q in %s", model, setting))
			default:
				list = append(list, fmt.Sprintf("%q in %s", model, setting))
			}
		}
	}
	for model, others := range s.Proxy.Fallbacks {
		check("--fallback", model)
		check("--fallback", others...)
	}
	for model, others := range s.Proxy.SameVocabulary {
		check("--same-vocabulary", model)
		check("--same-vocabulary", others...)
	}
	check("--alias", slices.Collect(maps.Values(s.Proxy.Aliases))...)
	check("--model-policy", slices.Collect(maps.Keys(s.Router.Policies))...)
	check("a --cbr-* setting", slices.Collect(maps.Keys(s.Proxy.Rules))...)
	check("--tokenizer", slices.Collect(maps.Keys(s.Index.Tokenizers))...)
	check("--index-fallback", slices.Collect(maps.Keys(s.Index.LoadOnly))...)
	for _, t := range tenants {
		for _, name := range slices.AppendSeq(slices.Clone(t.Models), maps.Keys(t.PerModel)) {
			if model := s.Proxy.Aliases[name]; model == "" || !t.Allows(model) {
				check("the tenant "+t.Name, name)
			}
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

package config

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/internal/document"
	"kvca/proxy/backend"
	"kvca/proxy/request/setup"
	"kvca/router"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Settings is the complete configuration of a node. Options write into it.
type Settings struct {
	Listen, Admin string
	Router        router.Config
	Proxy         setup.Config
	Pool          backend.PoolConfig
	BlockMap      blockmap.Config
	Backends      []backend.Config
	Discover      []string // specs of backend sources
	Cluster       Cluster
	Index         KVIndex
	Access        Access
	Telemetry     Telemetry

	// HashKey is nil if the key is derived from the cluster name.
	HashKey *chain.Key
	// fields holds the CBR options by model; "" applies to all.
	fields map[string]*cbr.Options

	DrainDelay, DrainTimeout time.Duration
	LogLevel                 slog.Level
	LogFormat                string

	Simulate        int
	SimulateProfile engine.Profile
	SimulateSpeed   float64
	SimulateEvents  bool
	SimulatePrefill int

	// Warnings are problems that do not stop a node.
	Warnings []string
	// variableWarnings are the warnings about ${NAME} in a value.
	variableWarnings []string

	// given holds the winning values as written, by option key.
	given map[string][]document.Value
	// origins holds their sources, by option key.
	origins map[string]origin
	// file describes the configuration file, if there is one.
	file fileInfo
	// learned is what WithLearned was given.
	learned Learned
}

// newSettings returns the components' defaults, before any option is applied.
func newSettings() *Settings {
	s := &Settings{Router: router.DefaultConfig(), Proxy: setup.DefaultConfig(), fields: make(map[string]*cbr.Options), given: make(map[string][]document.Value), origins: make(map[string]origin)}
	s.Proxy.IsFair = true
	s.Proxy.Node = hostName()
	s.Router.Policies = make(map[string]string)
	s.Proxy.Aliases, s.Proxy.Fallbacks = make(map[string]string), make(map[string][]string)
	s.Proxy.SameVocabulary = make(map[string][]string)
	s.Proxy.GroupShares = make(map[string]float64)
	s.Index = KVIndex{
		Events: make(map[string]string), hashes: make(map[string]blockHashes), Tokenizers: make(map[string]string), LoadOnly: make(map[string]bool),
	}
	return s
}

// finish derives and validates what depends on several options. Each error begins with its key.
func (s *Settings) finish() []error {
	s.Proxy.Key = chain.DeriveKey(s.Proxy.Cluster)
	if s.HashKey != nil {
		s.Proxy.Key = *s.HashKey
	}
	faults := s.finishRequestRules()
	faults = append(faults, document.Faults(backend.CheckZone(s.Pool.Zone))...)
	s.Cluster.closePorts()
	faults = append(faults, s.Cluster.finish()...)
	faults = append(faults, s.Access.finish(s)...)
	faults = append(faults, s.Index.finish(s.Backends)...)
	if s.SimulateEvents && s.Simulate == 0 {
		faults = append(faults, errors.New("simulate_events: there are no simulated backends to publish events: want --simulate too"))
	}
	if s.SimulatePrefill > 0 && s.SimulatePrefill >= s.Simulate {
		faults = append(faults, fmt.Errorf("simulate_prefill: %d leaves no simulated backend to decode: want --simulate above it", s.SimulatePrefill))
	}
	faults = append(faults, s.checkAddresses()...)
	faults = append(faults, s.checkGroupNames()...)
	for i := range s.Simulate {
		if slices.ContainsFunc(s.Backends, func(b backend.Config) bool { return b.ID == SimulatedID(i) }) {
			faults = append(faults, fmt.Errorf("backend: %s is also the id of a simulated backend: want another one", SimulatedID(i)))
		}
	}
	if n := len(s.Backends) + s.Simulate; n > state.MaxBackends {
		faults = append(faults, fmt.Errorf("backend: %d are listed or simulated: want at most %d, the limit of a node", n, state.MaxBackends))
	}
	if slices.Contains(s.Proxy.Paths, setup.VideoJobsPath) {
		s.warn("--path %s creates video jobs that can't be polled or downloaded through the gateway: use %[1]s/sync", setup.VideoJobsPath)
	}
	for _, path := range s.Proxy.Paths {
		if err := setup.CheckPathEffect(path); err != nil {
			s.warn("--path %v", err)
		}
	}
	s.warnOpenClusterPorts()
	s.warnWorldReadableSecrets()
	s.warnDuplicateServers()
	s.warnUnpairedOptions()
	if len(s.Discover) == 0 {
		s.warnGroupsWithoutBackend(s.Backends)
	}
	s.warnGroupsWithoutShare(s.Backends)
	s.warnSecretEncoding()
	if s.file.empty {
		s.warn("%s contains no settings, so the defaults apply: write {} if that is intended", s.file.name)
	}
	return faults
}

// finishRequestRules is the part of finish that depends on options which a node may learn.
func (s *Settings) finishRequestRules() []error {
	// A client that may pause for long may also take long.
	s.Proxy.UploadLimit = max(s.Proxy.UploadLimit, s.Proxy.UploadIdle)
	s.Router.Split.MaxPrefill = s.Proxy.KVLease / 2
	s.Access.Queue.MaxBytes = min(s.Access.Queue.MaxBytes, max(s.Proxy.BodyBudget/2, 1))
	faults := s.compileRules()
	return append(faults, document.Faults(errors.Join(s.Router.Validate(), s.Proxy.Validate()))...)
}

func (s *Settings) warn(format string, args ...any) {
	s.Warnings = append(s.Warnings, fmt.Sprintf(format, args...))
}

func hostName() string {
	name, err := os.Hostname()
	if err != nil || checkName(name) != nil {
		return "kvca"
	}
	return name
}

// formatSetting formats a setting as a YAML line with its origin. An unset one is commented out.
func (s *Settings) formatSetting(o *Option, from origin) string {
	key, items := o.key(), s.given[o.key()]
	value := document.Value{Kind: document.Sequence, List: items}.String()
	if !o.Repeats && len(items) > 0 {
		value = items[0].String()
	}
	value = maskCredentials(value)
	if from != byDefault {
		return fmt.Sprintf("%s: %s  # %v", key, value, from)
	}
	derived, why := s.computedDefault(key)
	switch {
	case derived != "":
		return fmt.Sprintf("%s: %s  # default: %s", key, document.Value{Kind: document.Scalar, Text: derived}.String(), why)
	case o.isSwitch():
		return fmt.Sprintf("%s: %s  # default", key, o.DefaultText())
	case len(items) == 0 && !o.Repeats:
		return fmt.Sprintf("# %s: %s", key, o.DefaultText())
	}
	return fmt.Sprintf("%s: %s  # default", key, value)
}

// computedDefault returns a computed default and its reason, or "" if the default is fixed.
func (s *Settings) computedDefault(key string) (value, why string) {
	switch {
	case key == "node_name":
		return s.Proxy.Node, "the host's name"
	case key == "learn_backends" && s.LearnsBackends():
		return "true", "no backends are given"
	case key == "learn_backends":
		return "false", "backends are given"
	case key == "learn_settings" && s.LearnsSettings():
		return "true", "the node starts without backends"
	case key == "learn_settings":
		return "false", "the node starts with backends"
	case key == "gossip" && s.Cluster.Gossip == "":
		return Off, "no setting asks for peers"
	}
	return "", ""
}

var userInfo = regexp.MustCompile(`://[^/@\s]*@`)

// maskCredentials masks the credentials in URLs.
func maskCredentials(text string) string { return userInfo.ReplaceAllString(text, "://xxxxx@") }

// Show writes the settings as a configuration file with their origins. If changed is set, it omits
// defaults.
func (s *Settings) Show(w io.Writer, changed bool) error {
	for _, o := range Options() {
		from := cmp.Or(s.origins[o.key()], byDefault)
		if changed && from == byDefault {
			continue
		}
		if _, err := fmt.Fprintln(w, s.formatSetting(o, from)); err != nil {
			return err
		}
	}
	return nil
}

// Overrides are what a running node uses in place of its own settings.
type Overrides struct {
	// MaxActive is the value in effect, and Leader the peer that has set it, or "" for none.
	MaxActive int
	Leader    string
	// Removed are the IDs of listed backends that an operator has removed.
	Removed []string
}

// ShowInForce is Show for a running node. An overruled setting has the value that applies, and a
// comment with the reason.
func (s *Settings) ShowInForce(w io.Writer, changed bool, o Overrides) error {
	shown := *s
	shown.given, shown.origins = maps.Clone(s.given), maps.Clone(s.origins)
	if o.Leader != "" && o.MaxActive != s.Proxy.MaxActive {
		shown.given["max_active"] = []document.Value{{Kind: document.Scalar, Text: FormatMaxActive(o.MaxActive)}}
		shown.origins["max_active"] = origin{position: fmt.Sprintf("the cluster's, from %s; it overrides %s (%v)", o.Leader, FormatMaxActive(s.Proxy.MaxActive), s.origins["max_active"])}
	}
	shown.given["backend"] = nil
	for i, entry := range s.given["backend"] { // each has made one of s.Backends
		if i >= len(s.Backends) || !slices.Contains(o.Removed, s.Backends[i].ID) {
			shown.given["backend"] = append(shown.given["backend"], entry)
		}
	}
	return shown.Show(w, changed)
}

// comparedApart are compared by what they have put in effect, or by ComparedWithPeers.
var comparedApart = []string{
	"keys-file", "backend", "discover", "block-size",
	"policy", "model-policy", "ttl", "max-index-bytes", "cbr-", "group-share", "max-active",
}

// FairSetting is the name in MoreComparedWithPeers whose value is "true" unless --max-active is set
// to 0.
const FairSetting = "fairness without max-active"

// maxComparedText bounds a value that status shows. A longer one is compared by its digest.
const maxComparedText = 60

// MoreComparedWithPeers returns the options beyond ComparedWithPeers that should be equal on all
// nodes, by name. Their values don't depend on spelling: 600s is 10m. One that is not set has "".
func (s *Settings) MoreComparedWithPeers() map[string]string {
	values := make(map[string]string)
	for _, o := range s.options() {
		if isAmong(hostOptions, o.Name) || isAmong(comparedApart, o.Name) {
			continue
		}
		text := maskCredentials(s.comparedText(o))
		if len(text) > maxComparedText {
			sum := sha256.Sum256([]byte(text))
			text = fmt.Sprintf("%.40s... (%x)", text, sum[:4])
		}
		values[o.Name] = text
	}
	values[FairSetting] = strconv.FormatBool(s.Proxy.IsFair)
	values["queue-wait of lower priorities"] = s.Access.Queue.MaxLowPriorityWait.String()
	return values
}

func (s *Settings) comparedText(o *Option) string {
	if o.current != nil {
		return o.current()
	}
	texts := textsOf(s.given[o.key()])
	// Only the order of one model's fallbacks has a meaning.
	slices.SortStableFunc(texts, func(a, b string) int {
		left, _, _ := strings.Cut(a, "=")
		right, _, _ := strings.Cut(b, "=")
		return strings.Compare(left, right)
	})
	return strings.Join(texts, ",")
}

// textsOf formats an option's values for comparison and logs.
func textsOf(items []document.Value) []string {
	texts := make([]string, len(items))
	for i, it := range items {
		if texts[i] = it.Text; it.Kind != document.Scalar {
			texts[i] = it.String()
		}
	}
	return texts
}

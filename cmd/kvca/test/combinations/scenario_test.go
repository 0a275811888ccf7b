package combinations

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
)

const (
	mainModel  = "main"
	spareModel = "spare"
	adapter    = "tuned" // a LoRA adapter of mainModel

	// busyTime is the period during which requests arrive and events begin.
	busyTime = 25 * time.Second
)

// scenario is what the features of a seed have drawn.
type scenario struct {
	// stateRoot has the nodes' state directories.
	stateRoot string
	seed      uint64
	features  []string

	nodes       int
	settings    map[string]any // common to all nodes, by option name
	files       map[string]string
	engines     []*engineSpec
	protocol    engine.Protocol // the KV transfer protocol of prefill and decode engines
	tenants     []*tenantSpec
	models      []string // the names that clients ask for
	apis        []*api
	entryPoints []entryPoint
	// leaving is the share of clients that disconnect early.
	leaving      float64
	networkDelay time.Duration
	// activities run concurrently. They are the clients, and the events on engines and nodes.
	activities []activity
	// maxBodyBytes is 0 unless --body-budget is small enough to be filled.
	maxBodyBytes int

	// calm is true if the scenario has a steady workload. The next fields describe that workload.
	calm   bool
	teams  []*team
	chats  *chatPlan
	agents *agentPlan
	surge  *peakPlan
	full   *fullPlan
	// streaming is the share of the requests that ask for a stream.
	streaming float64
	share     int // the canary group's share, in percent

	// hasLargePools makes the nodes use their scheduler for large pools, such as 1,000 engines,
	// even for two engines.
	hasLargePools bool
}

type activity struct {
	seed uint64
	run  func(*world, dice)
}

type engineSpec struct {
	id, model      string
	adapters       []string
	sglang, events bool
	ranks          int
	role           engine.Role
	context        int    // in tokens
	lacks          string // a path that the engine does not serve
	keys           map[string]any
	apiKeys        []string // the keys that it accepts, nil for any; world.mu guards it
	profile        engine.Profile
	attention      engine.Attention
	cpuTier        float64    // as a multiple of the GPU's cache, 0 for none
	proxy          *proxyKind // nil for none
	addedLater     bool       // not in the nodes' settings at the start
}

// tenantSpec is an entry of the keys file.
type tenantSpec struct {
	Name     string            `json:"name,omitempty"`
	Keys     []string          `json:"keys,omitempty"`
	Models   []string          `json:"models,omitempty"`
	Salt     string            `json:"cache_salt,omitempty"`
	Class    int               `json:"class"`
	Weight   int               `json:"weight,omitempty"`
	Priority int               `json:"priority,omitempty"`
	Reserved int               `json:"reserved_percent,omitempty"`
	Limits   limits            `json:"limits,omitzero"`
	PerModel map[string]limits `json:"per_model,omitempty"`
	PerUser  limits            `json:"per_user,omitzero"`

	QueueWait    int    `json:"queue_wait,omitempty"` // seconds
	TimePerToken string `json:"time_per_token,omitempty"`
}

type limits struct {
	Requests     float64 `json:"requests_per_second,omitempty"`
	Tokens       float64 `json:"tokens_per_second,omitempty"`
	Concurrent   int     `json:"concurrent,omitempty"`
	Burst        float64 `json:"burst,omitempty"` // seconds
	CachedWeight float64 `json:"cached_token_weight,omitempty"`
}

// feature is one thing that a seed may turn on. Each feature has its own random generator, so
// removing one changes the others very little.
type feature struct {
	name string
	// odds multiplies the chance of being drawn.
	odds float64
	draw func(*scenario, dice)
}

// drawFeatures returns the names of a seed's features. Odd seeds are calm. Some rough seeds have
// few features, and others have most of them.
func drawFeatures(seed uint64) (names []string) {
	d := newDice(seed, "")
	if seed%2 == 1 {
		return drawCalmFeatures(d)
	}
	share := oneOf(d, 0.1, 0.2, 0.35)
	for _, f := range roughFeatures {
		if d.chance(min(share*f.odds, 0.8)) {
			names = append(names, f.name)
		}
	}
	return names
}

// newScenario starts with one node in front of a few vLLM engines, and with single-turn chats
// unless the seed is calm. It then applies the features in the order of their table.
func newScenario(seed uint64, names []string) *scenario {
	s := &scenario{
		seed: seed, features: names, nodes: 1, settings: map[string]any{}, files: map[string]string{},
		models: []string{mainModel}, apis: []*api{chatAPI}, entryPoints: []entryPoint{viaHTTP},
		calm: slices.ContainsFunc(names, isWorkload), streaming: 0.3,
	}
	d := newDice(seed, "base")
	for range d.between(1, 3) {
		s.addEngine(mainModel)
	}
	if !s.calm {
		s.start(d, (*world).askQuestions)
	}
	for _, f := range features {
		if s.has(f.name) {
			f.draw(s, newDice(seed, f.name))
		}
	}
	return s
}

func (s *scenario) has(feature string) bool { return slices.Contains(s.features, feature) }

func (s *scenario) addEngine(model string) *engineSpec {
	e := &engineSpec{id: fmt.Sprint("gpu-", len(s.engines)), model: model, context: cacheTokens, profile: slowProfile, keys: map[string]any{}}
	s.engines = append(s.engines, e)
	return e
}

// set sets an option to a random one of the values.
func (s *scenario) set(d dice, option string, values ...any) {
	s.settings[option] = oneOf(d, values...)
}

// start adds an activity.
func (s *scenario) start(d dice, run func(*world, dice)) {
	s.activities = append(s.activities, activity{d.Uint64(), run})
}

// dice is a random generator for use by one goroutine.
type dice struct{ *rand.Rand }

func newDice(seed uint64, name string) dice {
	h := fnv.New64a()
	h.Write([]byte(name))
	return dice{rand.New(rand.NewPCG(seed, h.Sum64()))}
}

func (d dice) fork() dice                  { return newDice(d.Uint64(), "") }
func (d dice) chance(p float64) bool       { return d.Float64() < p }
func (d dice) between(least, most int) int { return least + d.IntN(most-least+1) }

func (d dice) duration(least, most time.Duration) time.Duration {
	return least + time.Duration(d.Int64N(int64(most-least)+1))
}

// words returns random text of the given length.
func (d dice) words(bytes int) string {
	text := make([]byte, bytes)
	for i := range text {
		text[i] = "abcdefghijklmnopqrstuvwxyz      "[d.Uint32()%32]
	}
	return string(text)
}

// letters returns a random word of the given length.
func (d dice) letters(bytes int) string { return strings.ReplaceAll(d.words(bytes), " ", "_") }

func oneOf[T any](d dice, values ...T) T { return values[d.IntN(len(values))] }

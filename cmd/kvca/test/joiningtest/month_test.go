package joiningtest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestMonths(t *testing.T) { playMonths(t, *firstSeed, *seedCount) }

func TestStudyOfMonths(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playMonths(t, 2, 3)
	playMonths(t, 1001, 200)
}

func playMonths(t *testing.T, first, count uint64) {
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, seed, func(w *world) { newMonth(w, seed).play() })
		})
	}
}

const (
	mistakesAMonth = 9
	restartsAMonth = 4
	// watchEvery is the interval at which the test checks that no joined node serves clients
	// without a key.
	watchEvery = 500 * time.Millisecond
)

// files are a node's own settings.
type files struct {
	alias     string
	maxActive int
}

// machine is a host for a node. It keeps its files when the node restarts or is renamed.
type machine struct {
	name    string
	engines []settings // nil on a joined node
	files
	more settings // further settings
	skew time.Duration
	run  *gateway // nil while it is down
}

type month struct {
	*world
	dice    *rand.Rand
	fleet   []settings
	sources []*machine
	joined  []*machine
	side    *machine
	// backups has every version of the files that a source has had.
	backups []files
	// apart are the nodes that a partition cuts off from the others and from the client.
	apart   []string
	names   int
	history []string
	began   time.Time
}

func newMonth(w *world, seed uint64) *month {
	m := &month{world: w, dice: rand.New(rand.NewPCG(seed, 2)), fleet: w.engines("e1"), began: time.Now()}
	first := files{alias: m.newName("alias"), maxActive: 4}
	m.backups = []files{first}
	m.sources = []*machine{{name: "a", engines: m.fleet, files: first}, {name: "b", engines: m.fleet, files: first}}
	m.joined = []*machine{{name: "c"}, {name: "d"}}
	m.side = &machine{name: "side", engines: w.engines("own"), files: files{alias: "side"}}
	if m.dice.IntN(2) == 0 {
		m.side.more = settings{"learn_settings": false}
	}
	for _, one := range m.machines() {
		one.skew = m.drawSkew()
	}
	return m
}

func (m *month) machines() []*machine { return slices.Concat(m.sources, m.joined, []*machine{m.side}) }

func (m *month) newName(kind string) string {
	m.names++
	return fmt.Sprint(kind, m.names)
}

func (m *month) drawSkew() time.Duration { return time.Duration(m.dice.IntN(48)-24) * time.Hour }

func draw[T any](dice *rand.Rand, list []T) T { return list[dice.IntN(len(list))] }

func (m *month) note(what ...any) {
	m.history = append(m.history, fmt.Sprintf("%6.2f s %v", time.Since(m.began).Seconds(), what))
}

// writeFiles returns a machine's settings, and writes the keys file if the machine is a source.
func (m *month) writeFiles(one *machine) settings {
	m.seeds = nil
	for _, other := range m.machines() {
		m.seeds = append(m.seeds, other.name)
	}
	own := settings{}
	if one.engines != nil {
		own = settings{"backend": one.engines, "keys_file": m.keys("good"), "alias": settings{one.alias: "m"}, "max_active": one.maxActive}
	}
	maps.Copy(own, one.more)
	return own
}

func (m *month) startMachine(one *machine) {
	m.note("start", one.name, one.files, one.more)
	one.run = m.startSkewed(one.name, m.writeFiles(one), one.skew)
}

func (m *month) stopMachine(one *machine) {
	switch {
	case one.run == nil:
	case m.dice.IntN(2) == 0:
		m.note("kill", one.name)
		one.run.kill()
	default:
		m.note("stop", one.name)
		one.run.leave()
	}
	one.run = nil
}

// edit makes the same change to the files of one source, or of both.
func (m *month) edit() {
	edited := [][]*machine{m.sources, m.sources[:1], m.sources[1:]}[m.dice.IntN(3)]
	changed := files{alias: m.newName("alias"), maxActive: 4 + m.dice.IntN(4)}
	for _, one := range edited {
		one.files = changed
		m.backups = append(m.backups, one.files)
		m.note("edit", one.name, one.files)
		if one.run != nil { // its --join must stay as it is
			one.run.reconfigure(settings{"alias": settings{one.alias: "m"}, "max_active": one.maxActive})
		}
	}
}

// replaceHost gives a source a new name and clock, and perhaps old files.
func (m *month) replaceHost(one *machine) {
	m.stopMachine(one)
	one.name = m.newName("host")
	one.skew = m.drawSkew()
	if m.dice.IntN(2) == 0 {
		one.files = draw(m.dice, m.backups)
	}
	m.startMachine(one)
}

// promote restarts a joined node with the files of a source, which stops for good. A new joined node takes its place.
func (m *month) promote() {
	i, j := m.dice.IntN(len(m.sources)), m.dice.IntN(len(m.joined))
	former, promoted := m.sources[i], m.joined[j]
	m.stopMachine(former)
	m.stopMachine(promoted)
	promoted.engines = m.fleet
	promoted.files = former.files
	promoted.more = draw(m.dice, []settings{nil, {"learn_settings": true, "learn_backends": true}})
	m.sources[i] = promoted
	m.joined[j] = &machine{name: m.newName("joined"), skew: m.drawSkew()}
	m.startMachine(promoted)
	m.startMachine(m.joined[j])
}

func (m *month) makeMistake() {
	one := draw(m.dice, append(m.machines(), m.sources...))
	switch action := m.dice.IntN(16); {
	case action < 5:
		m.edit()
	case action < 6:
		m.side.alias = m.newName("side")
		m.note("edit side", m.side.alias)
		if m.side.run != nil {
			m.side.run.reconfigure(settings{"alias": settings{m.side.alias: "m"}})
		}
	case action < 8:
		m.replaceHost(draw(m.dice, m.sources))
	case action < 9:
		m.promote()
	case action < 11:
		m.partition()
	case one.run == nil:
		m.startMachine(one)
	case action < 14:
		m.stopMachine(one)
	default:
		m.stopMachine(one)
		m.startMachine(one)
	}
}

func (m *month) partition() {
	m.apart = nil
	for _, one := range m.machines() {
		if m.dice.IntN(3) == 0 {
			m.apart = append(m.apart, one.name)
		}
	}
	m.note("cut off", m.apart)
	m.network.Partition(m.apart)
}

// watch lets time pass, and checks that no joined node serves a client without a key.
func (m *month) watch(length time.Duration, check func()) {
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(watchEvery) {
		for _, one := range m.joined {
			if one.run != nil && !slices.Contains(m.apart, one.name) && one.run.isReady() {
				m.tryWithoutKey(one)
			}
		}
		check()
	}
}

func (m *month) tryWithoutKey(one *machine) {
	if one.run.accepts("") { // a node that has reached no peer returns an empty list of models
		if status := one.run.chat("", "m"); status != http.StatusServiceUnavailable && status != http.StatusUnauthorized {
			m.t.Errorf("after %v, %s answers %d to a client without a key", time.Since(m.began), one.name, status)
		}
	}
}

// rulesOf returns a node's alias and --max-active.
func rulesOf(g *gateway) string {
	return fmt.Sprint(strings.Fields(strings.Join(learnedSettings.FindAllString(g.inForce().Settings, -1), " ")))
}

// settle heals the partition, starts all nodes, and checks after ten quiet seconds that the joined
// nodes have the same settings.
func (m *month) settle() {
	m.note("heal")
	m.apart = nil
	m.network.Heal()
	m.watch(quietTime, func() {})
	for _, one := range m.machines() {
		if one.run == nil {
			m.startMachine(one)
		}
	}
	m.watch(quietTime, func() {})
	rules := rulesOf(m.joined[0].run)
	if other := rulesOf(m.joined[1].run); other != rules {
		m.t.Errorf("%s has %s, and %s has %s", m.joined[0].name, rules, m.joined[1].name, other)
	}
}

// restartInTurn restarts nodes with unchanged files while one joined node stays up, and checks that
// its settings never change.
func (m *month) restartInTurn() {
	witness := draw(m.dice, m.joined)
	rules := rulesOf(witness.run)
	isUnchanged := func() {
		if now := rulesOf(witness.run); now != rules {
			m.t.Errorf("after %v, restarts have changed the rules of %s from %s to %s", time.Since(m.began), witness.name, rules, now)
			rules = now
		}
	}
	others := slices.DeleteFunc(append(m.machines(), m.sources...), func(one *machine) bool { return one == witness })
	for range restartsAMonth {
		one := draw(m.dice, others)
		m.stopMachine(one)
		m.watch(m.drawPause(), isUnchanged)
		if m.dice.IntN(3) > 0 {
			m.startMachine(one)
		}
	}
	for _, one := range others {
		if one.run == nil {
			m.startMachine(one)
		}
	}
	m.watch(goneTime, isUnchanged)
	for _, one := range m.joined {
		if now := rulesOf(one.run); now != rules {
			m.t.Errorf("after the restarts, %s has %s, want %s", one.name, now, rules)
		}
	}
}

func (m *month) drawPause() time.Duration {
	return time.Duration(m.dice.Float64() * float64(draw(m.dice, []time.Duration{time.Second, 7 * time.Second})))
}

func (m *month) play() {
	defer func() {
		if m.t.Failed() {
			m.t.Log("\n" + strings.Join(m.history, "\n"))
		}
	}()
	for _, one := range m.machines() {
		m.startMachine(one)
		m.await(one.name+" is ready", 6*time.Second, one.run.isReady)
	}
	for range mistakesAMonth {
		m.makeMistake()
		m.watch(m.drawPause(), func() {})
	}
	m.settle()
	m.restartInTurn()
}

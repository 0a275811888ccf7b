package joiningtest

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of the random tests")
	seedCount = flag.Uint64("seeds", 1, "how many seeds the random tests play")
)

func TestSchedules(t *testing.T) {
	longtest.SkipIfShort(t)
	playSchedules(t, *firstSeed, *seedCount)
}

func TestStudyOfSchedules(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playSchedules(t, 2, 3)
	playSchedules(t, 1001, 30)
}

func playSchedules(t *testing.T, first, count uint64) {
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, seed, func(w *world) { newSchedule(w, seed).play() })
		})
	}
}

// The nodes a and b have identical files. The others have only --join.
var (
	configuredNodes = []string{"a", "b"}
	joinedNodes     = []string{"c", "d", "e"}
	allNodes        = slices.Concat(configuredNodes, joinedNodes)
)

const (
	steps     = 14
	quietTime = 10 * time.Second
)

type schedule struct {
	*world
	dice    *rand.Rand
	fleet   []settings
	file    settings
	tenants []string
	history []string
	began   time.Time
}

func newSchedule(w *world, seed uint64) *schedule {
	w.seeds = allNodes
	s := &schedule{world: w, dice: rand.New(rand.NewPCG(seed, 1)), fleet: w.engines("e1", "e2", "e3", "e4"), file: settings{}, began: time.Now()}
	s.editBackends()
	s.editSettings()
	s.editKeys()
	return s
}

func (s *schedule) note(what ...any) {
	s.history = append(s.history, fmt.Sprintf("%6.2f s %v", time.Since(s.began).Seconds(), what))
}

// editBackends always lists e1. If the new list had no engine in common with a departed node's
// list, that old list would stay active. A separate test covers that case.
func (s *schedule) editBackends() {
	list := []settings{{"id": "e1", "url": s.fleet[0]["url"], "weight": 1 + s.dice.IntN(3)}}
	for _, e := range s.fleet[1:] {
		if s.dice.IntN(2) == 0 {
			list = append(list, e)
		}
	}
	s.file["backend"] = list
	s.note("backends", list)
}

func (s *schedule) editSettings() {
	s.file["alias"] = settings{fmt.Sprint("alias-", s.dice.IntN(1000)): "m"}
	s.file["steering"] = []any{nil, "strip"}[s.dice.IntN(2)]
	s.file["max_active"] = []any{nil, 4, "auto"}[s.dice.IntN(3)]
	s.note("settings", s.file["alias"], s.file["steering"], s.file["max_active"])
}

func (s *schedule) editKeys() {
	s.tenants = []string{fmt.Sprint("tenant-", s.dice.IntN(1000))}
	s.file["keys_file"] = s.keys(s.tenants...)
	s.note("tenants", s.tenants)
}

func (s *schedule) startNode(name string) {
	s.note("start", name)
	if slices.Contains(configuredNodes, name) {
		s.start(name, s.file)
	} else {
		s.start(name, nil)
	}
}

func (s *schedule) step() {
	name := allNodes[s.dice.IntN(len(allNodes))]
	s.mu.Lock()
	g := s.nodes[name]
	s.mu.Unlock()
	switch action := s.dice.IntN(10); {
	case action < 5 && g == nil:
		s.startNode(name)
	case action < 2:
		s.note("kill", name)
		g.kill()
	case action < 3:
		s.note("stop", name)
		g.leave()
	case action < 5:
		s.note("restart", name)
		g.kill()
		s.startNode(name)
	case action < 7:
		// One side of the partition has the engines and the client. The nodes on the other side
		// reach only each other.
		apart := slices.DeleteFunc(slices.Clone(allNodes), func(string) bool { return s.dice.IntN(3) > 0 })
		s.note("cut off", apart)
		s.network.Partition(apart)
	default:
		[]func(){s.editBackends, s.editSettings, s.editKeys}[action-7]()
		for _, name := range configuredNodes {
			s.configure(name, s.file)
		}
	}
}

// knock sends requests without a key to a joined node until stop is closed. It sends them from the
// node's own host, so that no partition blocks them.
func (s *schedule) knock(name string, stop <-chan struct{}) {
	transport := nodetest.NewTransport(s.network.Host(name))
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, Timeout: 5 * time.Second}
	url := "http://" + s.network.Host(name).IP().String() + nodetest.ClientPort + chatPath
	for {
		select {
		case <-stop:
			return
		case <-time.After(70 * time.Millisecond):
		}
		answer, err := client.Post(url, "application/json", strings.NewReader(chatBody("m", "without a key")))
		if err != nil {
			continue // the node is down
		}
		answer.Body.Close()
		if answer.StatusCode != http.StatusUnauthorized && answer.StatusCode != http.StatusServiceUnavailable {
			s.t.Errorf("after %v, %s answers %d to a client without a key", time.Since(s.began), name, answer.StatusCode)
		}
	}
}

func (s *schedule) play() {
	stop := make(chan struct{})
	var clients sync.WaitGroup
	for _, name := range joinedNodes {
		clients.Go(func() { s.knock(name, stop) })
	}
	for _, i := range s.dice.Perm(len(allNodes))[:4] {
		s.startNode(allNodes[i])
	}
	for range steps {
		time.Sleep(time.Duration(s.dice.Float64() * s.dice.Float64() * float64(8*time.Second)))
		s.step()
	}
	s.note("heal")
	s.network.Heal()
	time.Sleep(quietTime)
	close(stop)
	s.check()
	clients.Wait()
	if slices.ContainsFunc(s.takeVisits(), func(v visit) bool { return strings.Contains(v.body, "without a key") }) {
		s.t.Error("a request without a key has reached an engine")
	}
	if s.t.Failed() {
		s.t.Log("\n" + strings.Join(s.history, "\n"))
		for _, g := range s.running() {
			s.t.Logf("the log of %s:\n%s", g.name, g.log.String())
		}
	}
}

var learnedSettings = regexp.MustCompile(`(?m)^(alias|steering|max_active): [^#]*`)

// rules returns a node's active settings, without their origins.
func (g *gateway) rules() string {
	var backends []struct {
		ID, URL string
		Weight  float64
	}
	text, _ := json.Marshal(g.status().Backends)
	_ = json.Unmarshal(text, &backends)
	running := g.inForce()
	return fmt.Sprintf("%+v %q %+v", backends, learnedSettings.FindAllString(running.Settings, -1), running.Tenants)
}

func (s *schedule) check() {
	nodes := s.running()
	rules := make([]string, len(nodes))
	var reading sync.WaitGroup // all at the same moment
	for i, g := range nodes {
		reading.Go(func() { rules[i] = g.rules() })
	}
	reading.Wait()
	for i, g := range nodes {
		if rules[i] != rules[0] {
			s.t.Errorf("%s has\n%s\nand %s has\n%s", nodes[0].name, rules[0], g.name, rules[i])
		}
		if slices.Contains(configuredNodes, nodes[0].name) && len(g.inForce().Tenants) > 0 && g.inForce().Tenants[0].Name != s.tenants[0] {
			s.t.Errorf("%s lacks the last edit of the keys file", g.name)
		}
	}
}

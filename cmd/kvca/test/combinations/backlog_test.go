package combinations

import (
	"fmt"
	"sync"
	"time"
)

// backlogTime is how long the teams send requests.
const backlogTime = 60 * time.Second

// team is a tenant whose workers each send one request after another.
type team struct {
	*tenantSpec
	sender
	model string
	// workers is the number of concurrent clients. With 0, the team gets enough workers to always
	// have a backlog. With withinReserve, it gets only as many as its reserve covers.
	workers int
	tokens  int // the length of its longest response
	pause   time.Duration
	begins  time.Duration
	// promptBytes is the length of the team's single-turn prompts. 0 means short prompts.
	promptBytes int
	// documents are shared prefixes. Each single-turn prompt starts with one of them.
	documents []string
	// With followsUp, the team has multi-turn conversations. With stores, the engines store its
	// conversations, and it continues them with previous_response_id.
	followsUp, stores bool
}

const withinReserve = -1

// drawBacklog sets up teams that need more slots than the fleet has. The backlog ends before the
// queue timeout.
func drawBacklog(s *scenario, d dice) {
	s.setFleet(d.between(1, 3), calmProfile)
	s.settings["max-active"] = [...]int{1: d.between(4, 8), 2: d.between(2, 4), 3: d.between(2, 3)}[len(s.engines)]
	s.settings["queue-wait"] = "8m"
	s.limitBodies()
	for i := range d.between(2, 3) {
		s.addTeam(fmt.Sprint("team-", i), team{tokens: oneOf(d, 8, 12, 16)})
	}
	s.start(d, (*world).runTeams)
}

func (s *scenario) addTeam(name string, t team) *team {
	t.tenantSpec, t.model = s.addTenant(name), mainModel
	s.teams = append(s.teams, &t)
	return &t
}

var backlogFeatures = []feature{
	{"team-weights", 2, func(s *scenario, d dice) {
		for _, t := range s.teams {
			t.Weight = d.between(1, 3)
		}
	}},
	{"classes", 1.5, func(s *scenario, d dice) {
		s.addTeam("urgent", team{workers: 2, tokens: 4, pause: 3 * time.Second}).Class = d.between(0, 4)
		s.addTeam("batch", team{workers: 2, tokens: 8}).Class = d.between(6, 9)
	}},
	{"late-teams", 0.7, func(s *scenario, d dice) { // the first team has the fleet to itself for a moment
		s.settings["max-active"] = max(14/len(s.engines), 4)
		s.teams[0].tokens = 16
		begins := d.duration(500*time.Millisecond, 2*time.Second)
		for _, t := range s.teams[1:] {
			t.begins = begins
		}
		for i := range d.between(2, 11) {
			s.addTeam(fmt.Sprint("late-", i), team{tokens: 16, begins: begins})
		}
	}},
	{"reserved-team", 1, func(s *scenario, d dice) {
		t := s.addTeam("reserved", team{workers: withinReserve, tokens: 8, pause: 3 * time.Second})
		t.Reserved, t.Class = oneOf(d, 25, 50), oneOf(d, 5, 9)
	}},
	{"idle-reserves", 0.5, func(s *scenario, d dice) {
		for i := range d.between(1, 12) {
			s.addTenant(fmt.Sprint("idle-", i)).Reserved = d.between(1, 3)
		}
	}},
	{"adapter-team", 1, func(s *scenario, d dice) {
		s.engines[0].adapters = []string{adapter}
		t := s.addTeam("tuning", team{workers: 1, tokens: 4, pause: 8 * time.Second})
		t.model, t.Models, t.Reserved = adapter, []string{adapter}, oneOf(d, 0, 25, 50, 50)
	}},
	{"old-turns", 1.5, func(s *scenario, _ dice) { // the lowest priority class gets slots only by aging
		s.settings["queue-wait"] = "56s"
		s.addTeam("patient", team{workers: 1, tokens: 4}).Class = 9
	}},
	{"follow-ups", 1, func(s *scenario, _ dice) {
		for _, t := range s.teams {
			t.followsUp = t.workers == 0
		}
	}},
	{"stored-turns", 1, func(s *scenario, _ dice) {
		s.addTeam("storing", team{workers: 2, tokens: 2, pause: 2 * time.Second, stores: true}).Class = 0
	}},
	{"team-person", 1.5, drawPerson},
	{"flex-team", 1.5, func(s *scenario, _ dice) {
		s.addTeam("flexible", team{sender: sender{isFlex: true}, workers: 3, tokens: 4}).Class = 0
	}},
	{"small-engines", 1, func(s *scenario, _ dice) { // the engines run no more than --max-active requests
		for _, e := range s.engines {
			e.profile.MaxSeqs = s.slotsOf(e)
		}
	}},
}

// slotsOf returns the number of slots that --max-active gives an engine in a calm seed.
func (s *scenario) slotsOf(e *engineSpec) int {
	maxActive, _ := s.settings["max-active"].(int)
	weight, _ := e.keys["weight"].(int)
	return maxActive * max(weight, 1)
}

func (t *tenantSpec) weight() float64 { return float64(max(t.Weight, 1)) }

// workersOf returns the number of a team's workers. A team with a backlog gets twice its share of
// the slots plus two. If it starts before the others, it gets all slots plus two.
func (w *world) workersOf(t *team) int {
	slots, weights, isAlone := 0, 0.0, true
	for _, e := range w.engines {
		slots += w.slotsOf(e)
	}
	for _, other := range w.teams {
		if other.workers == 0 {
			weights += other.weight()
			isAlone = isAlone && (other == t || other.begins > t.begins)
		}
	}
	switch {
	case t.workers == withinReserve:
		return max(slots*t.Reserved/100, 1)
	case t.workers > 0:
		return t.workers
	case isAlone:
		return slots + 2
	}
	return int(2*float64(slots)*t.weight()/weights) + 2
}

func (w *world) runTeams(d dice) {
	end := w.now() + w.measuringPause() + backlogTime
	var workers sync.WaitGroup
	defer workers.Wait()
	for _, t := range w.teams {
		for range w.workersOf(t) {
			d := d.fork()
			workers.Go(func() {
				time.Sleep(t.begins + d.duration(0, 400*time.Millisecond))
				w.runWorker(d, t, end)
			})
		}
	}
}

func (w *world) runWorker(d dice, t *team, end time.Duration) {
	c := &conversation{sender: t.sender, tenant: t.tenantSpec, model: t.model}
	for w.now() < end {
		tokens := d.between(t.tokens/2, t.tokens)
		switch {
		case t.stores:
			w.continueStored(d, c, tokens)
		case t.followsUp && c.last == nil:
			w.talk(d, c, d.words(12000), tokens)
		case t.followsUp:
			w.talk(d, c, d.words(40), tokens)
		default:
			single := &conversation{sender: t.sender, tenant: t.tenantSpec, model: t.model}
			if t.documents != nil {
				single.system = oneOf(d, t.documents...)
			}
			w.talk(d, single, d.words(max(t.promptBytes, 100)), tokens)
		}
		time.Sleep(t.pause/2 + d.duration(10*time.Millisecond, 50*time.Millisecond+t.pause))
	}
}

// continueStored sends the next turn of a conversation that an engine stores.
func (w *world) continueStored(d dice, c *conversation, tokens int) {
	r := w.newRequest(d)
	r.tenant, r.model = c.tenant, c.model
	members := map[string]any{"max_output_tokens": tokens, "store": true}
	if c.last != nil {
		if id := responseID.FindSubmatch(c.last.answer); id != nil {
			members["previous_response_id"], r.pinned = string(id[1]), true
		}
	}
	r.setPrompt(d, responsesAPI, []string{d.words(40)}, members)
	w.send(d, r)
	c.last = r
}

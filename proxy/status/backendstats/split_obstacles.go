package backendstats

import "maps"

const (
	// maxObstacleLead is the most requests that a new obstacle needs to replace an old one.
	maxObstacleLead = 20
	// maxObstacleBytes bounds the text that a peer may report.
	maxObstacleBytes = 300
)

// usualObstacle is what has kept most of a backend's recent requests from being disaggregated
// between a prefill and a decode engine, if they have one such reason. It is a majority vote.
type usualObstacle struct {
	text string
	lead int
}

func (u *usualObstacle) count(text string) {
	if u.lead == 0 {
		u.text = text
	}
	if text == u.text {
		u.lead = min(u.lead+1, maxObstacleLead)
	} else {
		u.lead--
	}
}

// ownSplitObstacles has the usual obstacle of each backend with UnsplittableAnswers in this node's
// minute.
func (t *Tracker) ownSplitObstacles(minute map[string]Tally) map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	obstacles := make(map[string]string)
	for id, h := range t.own {
		if minute[id][UnsplittableAnswers] > 0 {
			obstacles[id] = h.obstacle.text
		}
	}
	return obstacles
}

// addSplitObstacles adds the obstacles in a peer's report. Of two texts for one backend the greater
// stays, so that the order of peers has no effect.
func addSplitObstacles(sum map[string]string, r *report) {
	for id := range r.Backends {
		if text := r.SplitObstacles[id]; len(text) <= maxObstacleBytes && text > sum[id] && len(sum) < maxBackends {
			sum[id] = text
		}
	}
}

// SplitObstacles has the usual Request.SplitObstacle of the last minute, by backend. This node's
// takes precedence over a peer's.
func (t *Tracker) SplitObstacles() map[string]string {
	own, all := t.ownSplitObstacles(t.ownMinute()), make(map[string]string)
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.Copy(all, t.peerObstacles)
	maps.Copy(all, own)
	return all
}

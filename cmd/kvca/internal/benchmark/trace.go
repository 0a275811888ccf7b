package benchmark

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"kvca/bench/load"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/plan"
	"kvca/cmd/kvca/internal/recording"
	"kvca/state/ring"
)

// maxTraceRequests bounds the lines of a file that are played, and sessionPause is the time between a client's sessions.
const (
	maxTraceRequests = 50_000
	sessionPause     = 100 * time.Millisecond
)

// traceWorkload plays the peak of a file at its recorded times. With a number of sessions, or in a file without
// times, so many of its conversations run at once.
func traceWorkload(r *recording.Recording, sessions int, f fleet, sideTime time.Duration) (*workload, error) {
	c := &converter{fleet: f, longestAnswer: max(f.tokensWritten(sideTime/5), 1), addsSessionIDs: lacksSessionIDs(r)}
	var w *workload
	switch {
	case r.Sessions != nil:
		w = c.inLanes(r.Sessions, sessions, sideTime)
	case sessions > 0:
		w = c.inLanes(traceOf(peakOf(r)), sessions, sideTime)
	default:
		w = c.atRecordedTimes(peakOf(r), sideTime)
	}
	if c.requests == 0 {
		return nil, fmt.Errorf("no request of the trace fits the engines' context of %d tokens: want a file of their own traffic", f.contextTokens)
	}
	if w.timed {
		w.fittingSessions = f.sessions(max(c.promptTokens/c.requests, 1), MaxDuration)
	}
	w.description += fmt.Sprintf("; the trace's prompts have about %d tokens, and %d %% of them continue a conversation", c.promptTokens/c.requests, 100*c.followUps/c.requests)
	w.warnings = c.warnings(r)
	return w, nil
}

// lacksSessionIDs reports whether a file has conversations whose lines carry no IDs. Only kvca record and files of
// agent sessions say for each request whether it had one.
func lacksSessionIDs(r *recording.Recording) bool {
	return slices.ContainsFunc(r.Lines, func(l *recording.Line) bool { return l.FollowUp && l.Version == 0 })
}

func peakOf(r *recording.Recording) []*recording.Line {
	return recording.Densest(recording.Peak(r.Lines), maxTraceRequests)
}

func traceOf(lines []*recording.Line) *trace.Trace {
	return plan.Workload(&recording.Recording{Lines: lines}, 1)
}

// atRecordedTimes gives each round the next stretch of the lines, and begins again when no whole stretch is left.
func (c *converter) atRecordedTimes(lines []*recording.Line, sideTime time.Duration) *workload {
	var stretches [maxRounds][]client
	rest := lines
	for round := range stretches {
		if len(rest) == 0 || rest[len(rest)-1].Timestamp < rest[0].Timestamp+sideTime.Milliseconds() {
			rest = lines
		}
		end := sort.Search(len(rest), func(i int) bool { return rest[i].Timestamp > rest[0].Timestamp+sideTime.Milliseconds() })
		for _, s := range c.sessions(traceOf(rest[:end])) {
			stretches[round] = append(stretches[round], client{sessions: []load.Session{s}})
		}
		rest = rest[end:]
	}
	return &workload{
		description: fmt.Sprintf("the trace at its recorded times, %v of it in a round", sideTime.Round(100*time.Millisecond)),
		clients:     func(round, _ int) []client { return stretches[round] },
		timed:       true,
	}
}

// inLanes cuts the pauses, so that conversations get through several turns in a round.
func (c *converter) inLanes(t *trace.Trace, lanes int, sideTime time.Duration) *workload {
	all, longestPause := c.sessions(t), sideTime/turnsPerRound/2
	if len(all) == 0 {
		return nil
	}
	for _, s := range all {
		for i := len(s) - 1; i >= 0; i-- {
			if turn := &s[i]; turn.Earliest > 0 && turn.After != load.NoTurn {
				turn.Pause = turn.Earliest - s[turn.After].Earliest
			}
			s[i].Pause = min(s[i].Pause, longestPause)
			s[i].Earliest = 0
		}
	}
	lanes = cmp.Or(lanes, c.fleet.sessions(c.promptTokens/c.requests, sideTime))
	return &workload{
		description: fmt.Sprintf("%d sessions of the trace at once, pausing for at most %v", lanes, longestPause.Round(time.Millisecond)),
		size:        size{sessions: lanes},
		turns:       minTurns,
		clients: func(round, turns int) []client {
			clients := make([]client, lanes)
			for lane := range clients {
				sessions := takeTurns(turns, func(n int) load.Session {
					played := n*lanes + lane
					return reworded(all[(round*len(all)/maxRounds+played)%len(all)], played/len(all))
				})
				clients[lane] = client{sessions: sessions, delay: longestPause * time.Duration(lane) / time.Duration(lanes), pause: sessionPause}
			}
			return clients
		},
	}
}

// reworded returns a session with other words for each pass through the file, which would otherwise be all hits.
func reworded(s load.Session, pass int) load.Session {
	if pass == 0 {
		return s
	}
	s, change := slices.Clone(s), ring.Mix(uint64(pass))
	for i := range s {
		s[i].User = slices.Clone(s[i].User)
		for j := range s[i].User {
			s[i].User[j].Seed ^= change
		}
		if s[i].Agent != 0 {
			s[i].Agent ^= change
		}
	}
	return s
}

func (c *converter) warnings(r *recording.Recording) (list warningList) {
	for _, text := range r.Warnings {
		list.add(true, "The trace: %s.", text)
	}
	list.add(c.tooLong > 0, "%d of %d requests of the trace are left out, since they are too long for the engines' context of %d tokens.",
		c.tooLong, c.tooLong+c.requests, c.fleet.contextTokens)
	list.add(c.cutAnswers > 0, "%d of %d answers of the trace are cut to %d tokens, so that the rounds fit the duration. A longer --duration cuts fewer.",
		c.cutAnswers, c.requests, c.longestAnswer)
	list.add(c.recordedFollowUps > 2*c.followUps, "Only %d of the trace's %d follow-ups have their earlier turn in the same round, so both sides hit "+
		"less than in production. Use a longer --duration, or --sessions, which cuts the pauses.", c.followUps, c.recordedFollowUps)
	return list
}

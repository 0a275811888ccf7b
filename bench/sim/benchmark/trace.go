package benchmark

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"kvca/bench/sim/load"
	"kvca/bench/sim/plan"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/state/ring"
)

// maxTraceRequests bounds the lines of a file that are played, and sessionPause is the time between
// a client's sessions.
const (
	maxTraceRequests = 50_000
	sessionPause     = 100 * time.Millisecond
)

// traceWorkload replays the peak of a file at its recorded times. If sessions is set, or if the
// file has no arrival times, a fixed number of its conversations run at once instead.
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

// lacksSessionIDs reports whether a file has conversations whose lines carry no IDs. Only kvca
// record and files of agent sessions say for each request whether it had one. A line has a Version
// only if kvca record wrote it.
func lacksSessionIDs(r *recording.Recording) bool {
	return slices.ContainsFunc(r.Lines, func(l *recording.Line) bool { return l.FollowUp && l.Version == 0 })
}

func peakOf(r *recording.Recording) []*recording.Line {
	return recording.Densest(recording.Peak(r.Lines), maxTraceRequests)
}

func traceOf(lines []*recording.Line) *trace.Trace {
	return plan.Workload(&recording.Recording{Lines: lines}, 1)
}

// atRecordedTimes gives each round the next sideTime of the lines, and starts over when less than
// that is left.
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

// inLanes replays the trace in a closed loop with a fixed number of clients (lanes). It shortens
// the pauses, so that conversations get through several turns in a round.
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

// reworded returns a session with other words for each pass through the file, which would otherwise
// be all hits.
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
	list.add(c.cutAnswers > 0, "%d of %d responses of the trace are truncated to %d tokens, so that the rounds fit the duration. A longer --duration truncates fewer.",
		c.cutAnswers, c.requests, c.longestAnswer)
	list.add(c.recordedFollowUps > 2*c.followUps, "Only %d of the trace's %d follow-ups have their earlier turn in the same round, so both sides have a lower hit "+
		"rate than in production. Use a longer --duration, or --sessions, which shortens the pauses.", c.followUps, c.recordedFollowUps)
	return list
}

// looseUnits is how many units at the end of a prompt its follow-up may lack. Mooncake's traces
// have one ID per 512 tokens, and the ID of a prompt's last block changes as the block fills up.
const looseUnits = 4

// converter turns a trace into sessions whose follow-ups repeat the engines' real responses. The
// trace has no texts. It has an ID for each unit of 128 tokens, and equal IDs become equal words.
type converter struct {
	fleet          fleet
	longestAnswer  int  // tokens
	addsSessionIDs bool // each conversation gets an X-Session-Id

	// These count over all calls of sessions.
	requests, promptTokens       int
	followUps, recordedFollowUps int
	tooLong, cutAnswers          int

	converted []load.Session
	// authors maps each unit to the request that introduced it, or to the latest one that ended
	// with it.
	authors map[uint64]*placedRequest
}

// placedRequest is a request with the position of its turn in the converted sessions.
type placedRequest struct {
	*trace.Request
	session, turn int
	sessionID     uint64         // 0 for none
	continues     *placedRequest // or nil
}

// sessions converts a trace. A follow-up that the trace has as a session of its own joins its
// conversation.
func (c *converter) sessions(t *trace.Trace) []load.Session {
	c.converted, c.authors = nil, make(map[uint64]*placedRequest)
	for _, s := range t.Sessions {
		placed := make([]*placedRequest, len(s.Requests))
		for i := range s.Requests {
			r := &s.Requests[i]
			var after *placedRequest
			if r.After >= 0 {
				after = placed[r.After]
			}
			if r.PromptTokens+min(r.OutputTokens, c.longestAnswer) > c.fleet.longestRequest() {
				c.tooLong++
				placed[i] = after
				continue
			}
			placed[i] = c.place(r, after, s.Start)
		}
	}
	return c.converted
}

// place adds a request's turn. after is the request that it waits for, or nil. A turn refers to two
// earlier turns, which may differ: it is sent once the turn After has its response, and its prompt
// begins with the prompt and response of the turn Continues.
func (c *converter) place(r *trace.Request, after *placedRequest, start time.Duration) *placedRequest {
	p := &placedRequest{Request: r, continues: c.continued(r, after), session: len(c.converted)}
	turn := load.Turn{After: load.NoTurn, Continues: load.NoTurn, Pause: r.Think, AnswerTokens: min(r.OutputTokens, c.longestAnswer)}
	if after == nil {
		turn.Earliest = start
		after = p.continues
	}
	if after == nil {
		c.converted = append(c.converted, nil)
	} else {
		p.session, turn.After = after.session, after.turn
	}
	p.sessionID = c.sessionID(r, after)
	turn.Agent = p.sessionID
	c.writePrompt(&turn, p)
	p.turn = len(c.converted[p.session])
	c.converted[p.session] = append(c.converted[p.session], turn)
	c.count(p)
	for i, name := range r.Names {
		if c.authors[name] == nil || i == len(r.Names)-1 {
			c.authors[name] = p
		}
	}
	return p
}

// sessionID returns the seed of a request's X-Session-Id, or 0 for none. after is the turn before
// it, or nil.
func (c *converter) sessionID(r *trace.Request, after *placedRequest) uint64 {
	if !c.addsSessionIDs {
		return r.Agent
	}
	if after == nil && r.FollowUp && len(r.Names) > 0 { // a prompt that has not grown ends within an earlier turn
		after = c.authors[r.Names[len(r.Names)-1]]
	}
	if after != nil {
		return after.sessionID
	}
	return ring.Mix(uint64(c.requests) + 1)
}

// continued returns the request whose prompt and response begin r's prompt, or nil.
func (c *converter) continued(r *trace.Request, after *placedRequest) *placedRequest {
	if !r.FollowUp {
		return nil
	}
	if after != nil && after.PromptTokens <= r.PromptTokens && slices.Equal(after.Names, r.Names[:min(len(after.Names), len(r.Names))]) {
		return after
	}
	shared := 0
	for shared < len(r.Names) && c.authors[r.Names[shared]] != nil {
		shared++
	}
	if shared == 0 {
		return nil
	}
	p := c.authors[r.Names[shared-1]]
	for p != nil && (len(p.Names) > shared+min(looseUnits, shared/2) || p.PromptTokens >= r.PromptTokens) {
		p = p.continues
	}
	if p != nil && after != nil && p.session != after.session {
		return nil
	}
	return p
}

// writePrompt appends new text to the part that the prompt repeats, up to the prompt's recorded
// length.
func (c *converter) writePrompt(turn *load.Turn, p *placedRequest) {
	written := 0
	if earlier := p.continues; earlier != nil {
		answer := max(min(earlier.OutputTokens, c.longestAnswer), 1)
		repeated := min(answer, p.PromptTokens-earlier.PromptTokens)
		turn.Continues = earlier.turn
		turn.DroppedShare = 1 - float64(repeated)/float64(answer)
		written = min(earlier.PromptTokens+repeated+templateTokens, p.PromptTokens-1)
	}
	for written < p.PromptTokens {
		unit := written / trace.UnitTokens
		end := min((unit+1)*trace.UnitTokens, p.PromptTokens)
		piece := load.Piece{Seed: ring.Mix(uint64(c.requests)<<32 | uint64(unit)), Bytes: c.fleet.bytes(end - written)}
		if unit < len(p.Names) {
			piece.Seed = p.Names[unit]
		}
		turn.User = append(turn.User, piece)
		written = end
	}
}

func (c *converter) count(p *placedRequest) {
	c.requests++
	c.promptTokens += p.PromptTokens
	if p.continues != nil {
		c.followUps++
	}
	if p.FollowUp {
		c.recordedFollowUps++
	}
	if p.OutputTokens > c.longestAnswer {
		c.cutAnswers++
	}
}

package benchmark

import (
	"slices"
	"time"

	"kvca/bench/load"
	"kvca/bench/trace"
	"kvca/state/ring"
)

// looseUnits is how many units at the end of a prompt its follow-up may lack. Mooncake's traces name 512 tokens
// at once, and the name of a prompt's last block changes as it fills up.
const looseUnits = 4

// converter turns a trace, which names the units of each prompt, into sessions that repeat real answers.
type converter struct {
	fleet          fleet
	longestAnswer  int  // tokens
	addsSessionIDs bool // each conversation gets an X-Session-Id

	// These count over all calls of sessions.
	requests, promptTokens       int
	followUps, recordedFollowUps int
	tooLong, cutAnswers          int

	converted []load.Session
	// authors has, for each unit, the request that brought it, or the latest one that ended with it.
	authors map[uint64]*placedRequest
}

// placedRequest is a request with the place of its turn.
type placedRequest struct {
	*trace.Request
	session, turn int
	sessionID     uint64         // 0 for none
	continues     *placedRequest // or nil
}

// sessions converts a trace. A follow-up that the trace has as a session of its own joins its conversation.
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

// place adds a request's turn. after is the request that it waits for, or nil.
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

// sessionID returns the seed of a request's X-Session-Id, or 0 for none. after is the turn before it, or nil.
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

// continued returns the request whose prompt and answer begin r's prompt, or nil.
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

// writePrompt fills the prompt up to its recorded length, behind what it repeats.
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

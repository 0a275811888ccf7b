package trace

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	mooncakeBlock = 512                        // tokens that one hash id stands for
	blockUnits    = mooncakeBlock / UnitTokens // units per block
	quantum       = 3000 * time.Millisecond    // the resolution of the published timestamps
	mooncakeWant  = `want {"timestamp": ms, "input_length": tokens, "output_length": tokens, "hash_ids": [id of each 512 tokens]}`
)

// mooncakeLine is one request. A nil pointer marks a missing field.
type mooncakeLine struct {
	Timestamp *float64 `json:"timestamp"`
	Input     *int     `json:"input_length"`
	Output    *int     `json:"output_length"`
	IDs       []uint64 `json:"hash_ids"`
}

func parseMooncake(b []byte) (*mooncakeLine, error) {
	l := new(mooncakeLine)
	if err := json.Unmarshal(b, l); err != nil {
		return nil, fmt.Errorf("%s: %w", mooncakeWant, err)
	}
	if err := checkTime("timestamp", l.Timestamp, time.Millisecond); err != nil {
		return nil, err
	}
	if err := checkInt("input_length", l.Input, 1, maxLength); err != nil {
		return nil, err
	}
	if err := checkInt("output_length", l.Output, 0, maxLength); err != nil {
		return nil, err
	}
	if want := (*l.Input + mooncakeBlock - 1) / mooncakeBlock; len(l.IDs) != want {
		return nil, fmt.Errorf("hash_ids: want %d for input_length %d, came %d", want, *l.Input, len(l.IDs))
	}
	return l, nil
}

// names splits each block ID, which covers its block and all earlier ones, into the names of its
// units.
func (l *mooncakeLine) names() []uint64 {
	names := make([]uint64, *l.Input/UnitTokens)
	for i := range names {
		names[i] = mix(l.IDs[i/blockUnits], uint64(i%blockUnits))
	}
	return names
}

// mooncake collects the requests of one file, each as a session of its own. Its reader calls line
// for each line, until that reports done because Options.Limit is reached, and then end.
type mooncake struct {
	options  Options
	sessions []Session
	units    int
	latest   time.Duration
	second   map[uint64]struct{} // the second block IDs seen so far
}

func newMooncake(o Options) *mooncake {
	return &mooncake{options: o, second: map[uint64]struct{}{}}
}

func (m *mooncake) line(b []byte) (done bool, err error) {
	l, err := parseMooncake(b)
	if err != nil {
		return false, err
	}
	at := seconds(*l.Timestamp / 1000)
	if at < m.latest {
		return false, fmt.Errorf("timestamp: want %d ms or later, as the line before has, came %d", m.latest.Milliseconds(), at.Milliseconds())
	}
	m.latest = at
	followUp := m.followUp(l.IDs)
	if *l.Input+*l.Output > m.options.MaxTokens {
		return false, nil
	}
	if m.units += *l.Input / UnitTokens; m.units > maxUnits {
		return false, errTooLarge
	}
	m.sessions = append(m.sessions, Session{Start: at, Requests: []Request{{
		After: -1, PromptTokens: *l.Input, OutputTokens: max(*l.Output, 1), Names: l.names(), FollowUp: followUp,
	}}})
	return len(m.sessions) == m.options.Limit, nil
}

// followUp guesses whether a request continues a conversation, which the trace does not say. The
// first block proves nothing, since it is a system prompt that conversations share. So a request is
// a follow-up if an earlier one had the same second block. followUp remembers that block.
func (m *mooncake) followUp(ids []uint64) bool {
	if len(ids) < 2 {
		return false
	}
	_, seen := m.second[ids[1]]
	m.second[ids[1]] = struct{}{}
	return seen
}

func (m *mooncake) end() (*Trace, error) {
	if len(m.sessions) == 0 {
		return nil, errNothing
	}
	spread(m.sessions, rand.New(rand.NewPCG(m.options.Seed, 1)))
	slices.SortStableFunc(m.sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return &Trace{Sessions: m.sessions}, nil
}

// spread distributes sessions with the same Start randomly up to the next Start, over one quantum
// at most.
func spread(sessions []Session, r *rand.Rand) {
	for len(sessions) > 0 {
		start, width, n := sessions[0].Start, quantum, len(sessions)
		if i := slices.IndexFunc(sessions, func(s Session) bool { return s.Start > start }); i > 0 {
			width, n = min(width, sessions[i].Start-start), i
		}
		for i := range n {
			sessions[i].Start += time.Duration(r.Int64N(int64(width)))
		}
		sessions = sessions[n:]
	}
}

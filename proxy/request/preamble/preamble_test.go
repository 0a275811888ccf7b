package preamble

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// notes is the state that all nodes share. It maps each key to the time at which it was recorded.
type notes struct {
	now time.Duration
	at  map[uint64]time.Duration
}

func newNotes() *notes { return &notes{at: make(map[uint64]time.Duration)} }

func (n *notes) Put(key uint64) { n.at[key] = n.now }

func (n *notes) Find(key uint64) (time.Duration, bool) {
	at, found := n.at[key]
	return n.now - at, found && n.now-at < time.Hour
}

// conversation treats the messages that begin with "u" as user messages.
func conversation(messages ...string) *Conversation {
	c := &Conversation{K0: 1, K1: 2, LastUser: -1}
	for i, m := range messages {
		c.Messages = append(c.Messages, m...)
		c.Ends = append(c.Ends, len(c.Messages))
		if strings.HasPrefix(m, "u") {
			c.LastUser = i
		}
	}
	return c
}

var examples = []string{"u 1+1", "a 2", "u 2+2", "a 4"}

// turn returns the request of conversation i after the given number of responses.
func turn(preamble []string, i, answers int, trailing ...string) *Conversation {
	messages := append(slices.Clone(preamble), fmt.Sprint("u question ", i))
	for n := range answers {
		messages = append(messages, fmt.Sprint("a ", n), fmt.Sprint("u more ", n))
	}
	return conversation(append(messages, trailing...)...)
}

func TestConversationsWithTheSameOpeningGetAndKeepTheirOwnKeys(t *testing.T) {
	const conversations = 60
	for name, c := range map[string]struct{ preamble, trailing []string }{
		"examples":        {examples, nil},
		"a greeting":      {[]string{"a welcome"}, nil},
		"a context":       {[]string{"u the project's rules"}, nil},
		"a last reminder": {examples, []string{"s be brief"}},
	} {
		for _, nodes := range []int{1, 3, 8} {
			shared, learners := newNotes(), make([]Learner, nodes)
			var keys []uint64
			for answers := range 4 {
				for i := range conversations {
					key := learners[(i+answers)%nodes].Key(turn(c.preamble, i, answers, c.trailing...), shared)
					if answers == 0 {
						keys = append(keys, key)
					} else if key != keys[i] {
						t.Errorf("%s on %d nodes: conversation %d has another key after %d answers", name, nodes, i, answers)
					}
				}
				shared.now += 40 * time.Minute
			}
			slices.Sort(keys)
			if got, want := len(slices.Compact(keys)), conversations-nodes*(minConversations-1); got <= want {
				t.Errorf("%s on %d nodes: %d keys, want more than %d", name, nodes, got, want)
			}
		}
	}
}

func TestTurnsThatBranchFromARequestKeepItsKey(t *testing.T) {
	for name, branch := range map[string]func(i int) *Conversation{
		"other questions after one greeting": func(i int) *Conversation { return turn([]string{"u hi", "a hello"}, i, 0) },
		"episodes of one prompt":             func(i int) *Conversation { return conversation("u hi", fmt.Sprint("a ", i), "u go on") },
	} {
		var l Learner
		shared := newNotes()
		want := l.Key(conversation("u hi"), shared)
		for i := range 20 {
			if l.Key(branch(i), shared) != want {
				t.Errorf("%s: branch %d has another key", name, i)
			}
		}
	}
}

func TestOrdinaryConversationsAddNoSharedState(t *testing.T) {
	shared, learners := newNotes(), make([]Learner, 3)
	for i := range 3 * generationSize {
		for answers := range learners {
			learners[answers].Key(turn(nil, i, answers), shared)
		}
	}
	l := &learners[1]
	if kept := len(l.starts.newer) + len(l.starts.older); len(shared.at) > 0 || kept > 2*generationSize {
		t.Errorf("%d notes, and %d starts on one node", len(shared.at), kept)
	}
}

func TestLoneConversationOfANodeKeepsItsKeyWhenAnotherNodeLearns(t *testing.T) {
	var a, b Learner
	shared := newNotes()
	want := b.Key(turn(examples, 100, 0), shared)
	for i := range minConversations {
		a.Key(turn(examples, i, 0), shared)
	}
	b.Key(turn(examples, 101, 0), shared)
	if a.Key(turn(examples, 100, 1), shared) != want || Key(turn(examples, 101, 1), shared) == want {
		t.Error("the early conversation has lost its key, or the later one has got it")
	}
}

package benchmark

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"kvca/bench/load"
)

// These workloads ask for more than the fleet has. They keep their size whatever the duration is.
const (
	tooManyAgents = "too-many-agents"
	chatsAndBatch = "chats-and-batch"
)

// Setting is an option of `kvca serve`, by its flag's name without dashes.
type Setting struct{ Name, Value string }

// SettingsFor returns what the manual advises for a workload's traffic, or nil if that is the defaults.
func SettingsFor(workload string) []Setting {
	switch workload {
	case tooManyAgents:
		return []Setting{{"session-wait", "4m"}}
	case chatsAndBatch:
		return []Setting{{"max-active", "auto"}, {"queue-wait", "10m"}}
	}
	return nil
}

// cacheOverload is the agents' prompts over the caches. It suffices to evict nearly every context before its next
// turn, and more would only lengthen the run.
const cacheOverload = 1.8

// tooManyAgents returns agents that outgrow the caches. It fails if it can't tell how many those are.
func (l Load) tooManyAgents(f fleet) (*workload, error) {
	if f.cacheTokens == 0 {
		return nil, errors.New(tooManyAgents + " needs the size of the caches, which the engines don't tell: want cache_tokens for each backend in --config")
	}
	s := shapes["agents"]
	s.opening = 0.7 // with few turns, the context must be long from the start
	s, err := l.withLengths(s.fit(f, MaxDuration), f)
	if err != nil {
		return nil, err
	}
	overloading := int(cacheOverload*float64(f.engines*f.cacheTokens)) / s.contextTokens
	agents := cmp.Or(l.Sessions, overloading)
	if agents < 1 || agents > MaxSessions {
		return nil, fmt.Errorf("it takes %d agents to outgrow the caches: want 1 to %d, by other --prompt-tokens or fewer engines", agents, MaxSessions)
	}
	w := s.workload(agents, f)
	w.fixedSize = true
	w.takesTurns = true
	fill := f.cacheFill(demand{contexts: float64(agents * s.contextTokens)})
	w.warnings.add(fill < 1 && agents < overloading, "The agents fill only %.0f %% of the caches, so the run tests no overload. Leave --sessions out to get %d agents.", 100*fill, overloading)
	return w, nil
}

const (
	// The batch classifies texts that share nothing. Each rank has batchRequests of them open.
	batchPromptTokens, batchAnswerTokens, batchRequests = 4000, 16, 32
	// batchStartGap keeps the batch's first connections from overflowing a server's backlog.
	batchStartGap = time.Millisecond
	// batchMembers gives the batch the lowest priority. Both sides get it.
	batchMembers = `"service_tier":"flex",`
	// This header marks the batch for a balancer that reads no bodies. It means nothing to KVCA.
	batchHeader, batchHeaderValue = "X-Workload", "batch"
	// Alone, the batch takes minBatchTime, or on slow engines as long as minBatchSteps of its prompts or of a chat's answers.
	minBatchTime, minBatchSteps = time.Minute, 8
	// With fewer than enoughChats, chance decides a round. On a small fleet the batch is up to twice as long for them.
	enoughChats = 20
	// Chats begin between these shares of that time, so that they meet the batch on both sides.
	firstChatShare, lastChatShare = 0.1, 0.8
	// Without the batch, each rank would run rankChats at once. They take at most chatPrefillShare of its prefill.
	rankChats, chatPrefillShare = 4, 0.15
	chatTurns                   = 2
)

// chatsAndBatch returns a batch that fills the engines, and chats that begin at fixed times while it runs.
func (l Load) chatsAndBatch(f fleet) (*workload, error) {
	s := shapes["chats"]
	s.opening = 0.6 // as in tooManyAgents
	s.contextTokens = 1500
	s.pause = 2 * time.Second
	s, err := l.withLengths(s.fit(f, MaxDuration), f)
	if err != nil {
		return nil, err
	}
	textTokens := min(batchPromptTokens, f.longestRequest()/2)
	answerSeconds, textSeconds := float64(s.answerTokens)/f.decodeSpeed, float64(textTokens)/f.prefillSpeed
	batchSeconds := max(minBatchTime.Seconds(), minBatchSteps*max(answerSeconds, textSeconds))
	chatRate := l.chatsPerSecond(s, f)
	batchSeconds = min(max(batchSeconds, enoughChats/chatRate/(lastChatShare-firstChatShare)), 2*batchSeconds)
	texts := min(f.allRanks()*int(batchSeconds/textSeconds), maxRoundRequests)
	batchSeconds = float64(texts) * textSeconds / float64(f.allRanks())

	first, last := seconds(firstChatShare*batchSeconds), seconds(lastChatShare*batchSeconds)
	chats := min(max(int(chatRate*(last-first).Seconds()), 2), MaxSessions)
	w := s.workload(chats, f)
	w.turns = chatTurns
	w.fixedSize = true
	w.timed = true
	w.clients = func(round, turns int) []client {
		clients := s.clients(round, chats, turns, f)
		for i := range clients {
			clients[i].delay = first + (last-first)/time.Duration(chats)*time.Duration(i)
		}
		return clients
	}
	w.batch = batchClients(texts, textTokens, f)
	w.batchWindow = last
	w.description = fmt.Sprintf("%d chats of %d turns that begin within %v, with prompts of about %d tokens and answers of %d, beside a batch of %d texts of about %d tokens, %d at once",
		chats, chatTurns, last.Round(time.Second), s.contextTokens, s.answerTokens, texts, textTokens, len(w.batch))
	return w, nil
}

// chatsPerSecond returns how often a chat begins beside the batch.
func (l Load) chatsPerSecond(s shape, f fleet) float64 {
	chatSeconds := chatTurns*float64(s.answerTokens)/f.decodeSpeed + s.pause.Seconds()
	if l.Sessions > 0 {
		return float64(l.Sessions) / chatSeconds
	}
	atOnce := float64(rankChats * f.allRanks())
	if f.slots > 0 {
		atOnce = min(atOnce, float64(f.engines*f.slots)/4)
	}
	return min(atOnce/chatSeconds, chatPrefillShare*f.prefillSpeed*float64(f.allRanks())/float64(s.contextTokens))
}

// batchClients deals texts of that mean length to clients that never pause.
func batchClients(texts, textTokens int, f fleet) []client {
	r := rand.New(rand.NewPCG(uint64(texts), 0))
	clients := make([]client, min(batchRequests*f.allRanks(), texts, MaxSessions/2)) // the chats need room in KVCA's queue too
	for i := range clients {
		clients[i].delay = time.Duration(i) * batchStartGap
	}
	for i := range texts {
		var session load.Session
		text := load.Piece{Seed: r.Uint64(), Bytes: f.bytes(textTokens/2 + r.IntN(textTokens))}
		session.AddTurn(load.Turn{User: []load.Piece{text}, AnswerTokens: batchAnswerTokens})
		c := &clients[i%len(clients)]
		c.sessions = append(c.sessions, session)
	}
	return clients
}

package node

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

const (
	oneEngine    = "backend: ['e1=$e1']\n"
	twoEngines   = "backend: ['e1=$e1', 'e2=$e2']\n"
	threeEngines = "backend: ['e1=$e1', 'e2=$e2', 'e3=$e3']\n"
	trialEngines = "backend: ['e1=$e1', {id: e2, url: '$e2', group: next}]\n"
	withKeys     = "keys_file: $keys\n"
	withAuto     = "max_active: auto\n"
	withoutQueue = "max_active: 0\n"
)

var (
	fewChats   = clientGroup{key: "chat", clients: 2, prompt: 100, answer: 10, stream: true, pause: 3 * time.Second}
	busyChats  = clientGroup{key: "chat", clients: 12, prompt: 1000, answer: 12, followUps: 5, stream: true, pause: time.Second}
	longChats  = clientGroup{key: "chat", clients: 4, prompt: 200, answer: 60, stream: true, pause: 2 * time.Second}
	largeBatch = clientGroup{key: "batch", clients: 100, prompt: 6000, answer: 200}
)

// followAdvice waits for a finding whose text contains words, and calls follow to apply its advice.
// The finding must then end and not come back. Requests must still be served, and no larger share
// of them may fail than before.
func (f *operatedFleet) followAdvice(kind, words string, follow func()) {
	f.Helper()
	f.awaitFinding(kind, true)
	f.expectWords(f.finding(kind), words)
	answeredBefore, failedBefore := f.answered.Swap(0), f.failed.Swap(0)
	follow()
	f.awaitFinding(kind, false)
	time.Sleep(40 * time.Second) // longer than the queue's shorter timeout
	answered, failed := f.answered.Load(), f.failed.Load()
	f.Logf("%d answered and %d failed before; %d and %d since", answeredBefore, failedBefore, answered, failed)
	if again := f.finding(kind); again != "" || answered == 0 || failed*max(answeredBefore, 1) > failedBefore*answered {
		f.Errorf("the advice has not helped. The finding: %q", again)
	}
}

func (f *operatedFleet) awaitFinding(kind string, present bool) {
	f.Helper()
	for end := time.Now().Add(6 * time.Minute); (f.finding(kind) != "") != present; time.Sleep(5 * time.Second) {
		if time.Now().After(end) {
			s := f.statusOf(f.nodes[len(f.nodes)-1])
			f.Fatalf("want %s to be present: %t, got %v and %+v", kind, present, s.Summary.Problems, s.Findings)
		}
	}
}

// editing returns a function that replaces the nodes' settings, for use with followAdvice.
func (f *operatedFleet) editing(settings string) func() { return func() { f.edit(settings) } }

func fewSlots(slots int) engine.Profile {
	p := slowProfile
	p.MaxSeqs = slots
	return p
}

func TestAdviceOnSettingsEndsItsFinding(t *testing.T) {
	for kind, c := range map[string]struct{ before, says, after string }{
		"unknown_model":         {twoEngines + "fallback: [sim=smoll]", `"smoll" in --fallback`, twoEngines + "fallback: [sim=small]"},
		"empty_group":           {oneEngine + "group_share: [next=10]", "remove the share", oneEngine},
		"group_model_differs":   {trialEngines + "group_share: [next=10]", "remove the share", trialEngines},
		"time_per_token_missed": {oneEngine + "time_per_token: 50ms", "Raise --time-per-token", oneEngine + "time_per_token: 250ms"},
		"changing_prompt":       {oneEngine, "--drop-system-line", oneEngine + "drop_system_line: [It is]"},
	} {
		t.Run(kind, func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				f.addEngines(slowProfile, "e1")
				f.serve("e2", f.newEngine(engine.ServerConfig{Model: "small"}))
				f.start(c.before)
				f.keepSending(clientGroup{clients: 1, prompt: 1000, answer: 30, followUps: 9, stream: true, hasTimeStamp: true})
				f.followAdvice(kind, c.says, f.editing(c.after))
			})
		})
	}
}

func TestAdviceOnAnAliasAmongATenantsModelsEndsItsFinding(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		f.writeKeys("chat, models: [gpt]")
		f.start(oneEngine + withKeys + "alias: [gpt=sim]")
		f.keepSending(fewChats)
		time.Sleep(10 * time.Second) // during this time, all chats are rejected
		f.followAdvice("unknown_model", `the alias "gpt"`, func() { f.writeKeys("chat, models: [sim]") })
	})
}

func TestAdviceOnFilesEndsItsFinding(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.serve("e1", f.newEngine(engine.ServerConfig{Profile: fewSlots(2), LlamaCpp: true}))
		f.writeKeys("chat, cache_salt: secret", "batch")
		f.start(oneEngine + withKeys + "policy: p2c")
		f.start(oneEngine + withKeys)
		f.keepSending(fewChats)
		f.followAdvice("nodes_differ", "the same files", f.editing(oneEngine+withKeys))
		f.followAdvice("cache_salt_ignored", "remove their salts", func() {
			f.writeKeys("chat", "batch")
			f.edit(oneEngine + withKeys + "share_caches: true")
		})
		f.edit(oneEngine)
		f.followAdvice("refused_file", "Restore keys_file", f.editing(oneEngine+withKeys))
	})
}

func TestAdviceOnUnfairQueueLosesNoRequest(t *testing.T) {
	for name, c := range map[string]struct{ missingPath, says, after string }{
		"with metrics":    {"/none", "--max-active auto", oneEngine},
		"without metrics": {"/metrics", "set the backend's slots", "backend: [{id: e1, url: '$e1', slots: 4}]\n"},
	} {
		t.Run(name, func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				routes := http.NewServeMux()
				routes.Handle("/", f.newEngine(engine.ServerConfig{Profile: fewSlots(4)}))
				routes.Handle(c.missingPath, http.NotFoundHandler())
				f.serve("e1", routes)
				f.writeKeys("chat, class: 1", "batch, class: 9")
				f.start(oneEngine + withKeys + withoutQueue)
				f.keepSending(fewChats)
				f.keepSending(clientGroup{key: "batch", clients: 24, prompt: 500, answer: 40})
				f.followAdvice("unfair_queue", c.says, f.editing(c.after+withKeys+withAuto))
			})
		})
	}
}

// adviceUnderLoad has the findings that need many requests to appear.
var adviceUnderLoad = map[string]func(*operatedFleet){
	"slow_tokens": func(f *operatedFleet) {
		f.startChatsBesideBatch("")
		f.followAdvice("slow_tokens", "--max-active auto", f.editing(threeEngines+withKeys+withAuto))
	},
	"time_per_token_missed": func(f *operatedFleet) {
		const goal = "time_per_token: 80ms"
		f.startChatsBesideBatch(goal)
		f.followAdvice("time_per_token_missed", "--max-active auto", f.editing(threeEngines+withKeys+withAuto+goal))
	},
	"thrashing": func(f *operatedFleet) {
		small := engine.Profile70B
		small.KVTokens = 64_000
		f.addEngines(small, "e1")
		f.start(oneEngine + "policy: round-robin")
		f.keepSending(clientGroup{clients: 10, prompt: 12_000, answer: 12, followUps: 100, stream: true, pause: time.Second})
		f.followAdvice("thrashing", "--policy cost in place of round-robin", f.editing(oneEngine+"session_wait: 4m"))
	},
	"slow_engine": func(f *operatedFleet) {
		f.startUnequalEngines(1.0/6, twoEngines+"policy: round-robin")
		f.followAdvice("slow_engine", "lower weight", f.editing("backend: ['e1=$e1', {id: e2, url: '$e2', weight: 0.2}]\npolicy: round-robin"))
	},
	"worse_group": func(f *operatedFleet) {
		f.startUnequalEngines(1.0/3, trialEngines+"group_share: [next=50]")
		f.followAdvice("worse_group", "set its share to 0", f.editing(trialEngines+"group_share: [next=0]"))
	},
	"better_group": func(f *operatedFleet) {
		f.startUnequalEngines(3, trialEngines+"group_share: [next=50]")
		f.followAdvice("better_group", "raise its share", f.editing(trialEngines+"group_share: [next=100]"))
	},
	"group_share_missed": func(f *operatedFleet) {
		const trial = trialEngines + "group_share: [next=50]\n"
		f.addEngines(engine.Profile8B, "e1", "e2")
		f.start(trial)
		f.keepSending(clientGroup{clients: 8, prompt: 300, samePrompt: true, pause: time.Second})
		f.followAdvice("group_share_missed", "--session-header", f.editing(trial+"session_header: [X-Chat-Id]"))
	},
	"balancer_backend": func(f *operatedFleet) {
		f.addEngines(engine.Profile8B, "e1")
		hidden := []http.Handler{f.newEngine(engine.ServerConfig{}), f.newEngine(engine.ServerConfig{})}
		f.serve("e2", hidden[0])
		f.serve("e3", hidden[1])
		dice := simtest.NewSource(1)
		f.serve("balancer", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { hidden[dice.Uint64()%2].ServeHTTP(w, r) }))
		f.start("backend: ['e1=$e1', 'balancer=$balancer']")
		f.keepSending(clientGroup{clients: 12, prompt: 2000, answer: 12, followUps: 1, pause: time.Second})
		f.followAdvice("balancer_backend", "List each engine", f.editing(threeEngines))
	},
	"backend_avoided": func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		f.serve("e2", refusingBeyond(2, f.newEngine(engine.ServerConfig{Profile: slowProfile})))
		f.start(twoEngines)
		f.keepSending(busyChats)
		f.followAdvice("backend_avoided", "--max-active auto and give the backend its slots", f.editing(withAuto+"backend: ['e1=$e1', {id: e2, url: '$e2', slots: 2}]"))
	},
	"block_map_full": func(f *operatedFleet) {
		const smallBlocks = oneEngine + "block_size: 64\n"
		f.addEngines(engine.Profile8B, "e1")
		f.start(smallBlocks + "max_index_bytes: 1MiB")
		f.keepSending(clientGroup{clients: 1, prompt: 20_000, pause: time.Second})
		f.followAdvice("block_map_full", "needs a restart for a change of --max-index-bytes", func() { f.start(smallBlocks) })
	},
}

func TestStudyAdviceUnderLoadEndsItsFinding(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for kind, test := range adviceUnderLoad {
		t.Run(kind, func(t *testing.T) { inOperatedFleet(t, test) })
	}
}

func (f *operatedFleet) startChatsBesideBatch(settings string) {
	f.addEngines(engine.Profile70B, "e1", "e2", "e3")
	f.writeKeys("chat, class: 1", "batch, class: 9")
	f.start(threeEngines + withKeys + withoutQueue + settings)
	f.keepSending(longChats)
	f.keepSending(largeBatch)
}

// startUnequalEngines starts two engines, of which e2 is faster than e1 by the factor speed.
func (f *operatedFleet) startUnequalEngines(speed float64, settings string) {
	f.addEngines(engine.Profile8B, "e1")
	f.serve("e2", f.newEngine(engine.ServerConfig{Speedup: speed}))
	f.start(settings)
	f.keepSending(busyChats)
}

// refusingBeyond rejects requests, like an engine with a full queue, while most requests are
// running.
func refusingBeyond(most int64, next http.Handler) http.HandlerFunc {
	var running atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			defer running.Add(-1)
			if running.Add(1) > most {
				http.Error(w, `{"message":"The request queue is full."}`, http.StatusTooManyRequests)
				return
			}
		}
		next.ServeHTTP(w, r)
	}
}

func TestStudyChangeOfLoadBlamesNoneOfEqualEngines(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, prompt := range []int{2000, 12_000} {
		inOperatedFleet(t, func(f *operatedFleet) {
			f.addEngines(engine.Profile70B, "e1", "e2", "e3")
			f.writeKeys("chat, class: 1", "batch, class: 9")
			f.start(threeEngines + withKeys + withAuto)
			f.keepSending(longChats)
			time.Sleep(time.Minute)
			f.keepSending(clientGroup{key: "batch", clients: 100, prompt: prompt, answer: 100})
			for _, queue := range []string{withAuto, "", withAuto} {
				f.edit(threeEngines + withKeys + queue)
				for range 50 {
					time.Sleep(3 * time.Second)
					if blame := f.finding("slow_engine"); blame != "" {
						f.Fatalf("with prompts of %d tokens and %q: %s", prompt, queue, blame)
					}
				}
			}
		})
	}
}

package proxy

import (
	"net/http"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/router/queue"
)

// answerTime is no multiple of the queue's polling interval.
const answerTime = 1001 * time.Millisecond

func TestQueueLeavesUnknownPathsAlone(t *testing.T) {
	atBothDoors(t, "favicon", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		f.want(f.request(http.MethodGet, "http://gateway/favicon.ico", ""), 404, "unknown_path")
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	}, withQueue(2))
}

func TestWaitersReachTheEnginesOfARollingUpdate(t *testing.T) {
	for _, end := range []string{"drained", "removed"} {
		inVirtualFleet(t, end, func(f *virtualFleet) {
			f.add("old", delayed(5*time.Second, chatAnswer))
			var pending []<-chan reply
			for i := range 10 {
				pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
			}
			fresh := f.add("new", delayed(answerTime, chatAnswer))
			if end == "drained" {
				f.must(f.pool.Drain("old"))
			} else {
				f.must(f.pool.Remove("old"))
			}
			time.Sleep(answerTime / 2)
			if n := fresh.served.Load(); n != 2 {
				f.Errorf("the new engine has %d requests, want 2", n)
			}
			for _, done := range pending {
				f.want(<-done, 200, "fine")
			}
		}, withQueue(2))
	}
}

func TestEngineThatLacksThePathGivesItsWaitersNoRoom(t *testing.T) {
	inVirtualFleet(t, "only a prefill engine has the path", func(f *virtualFleet) {
		f.add("lacks", http.NotFound)
		lacks := f.pool.All()[0]
		f.start("prefill", delayed(answerTime, chatAnswer))
		f.register(backend.Config{ID: "prefill", Role: "prefill"})
		time.Sleep(5 * answerTime) // it is as slow to tell its role
		f.pool.ReportMissingPath(lacks, chatPath)
		var pending []<-chan reply
		for i := range 6 {
			pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
		}
		for i, done := range pending {
			if r, turn := <-done, time.Duration(i/2+1); !r.has(200, "fine") || r.took < turn*answerTime {
				f.Errorf("request %d: %v, want an answer in turn %d", i, r, turn)
			}
		}
	}, withQueue(2))
}

func TestWaiterTakesAFreedSlotAtOnce(t *testing.T) {
	inVirtualFleet(t, "three in turn", func(f *virtualFleet) {
		const short = 7 * time.Millisecond
		f.add("a", delayed(short, chatAnswer))
		f.begin(chatPath, chat("first"))
		f.begin(chatPath, chat("second"))
		if r := f.ask(chatPath, chat("third")); r.took != 3*short {
			f.Errorf("%v, want %v", r, 3*short)
		}
	}, withQueue(1))
}

// Six requests of the tenant "usual" wait when three more arrive.
func TestQueueOrder(t *testing.T) {
	longtest.SkipIfShort(t)
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{
			"usual": {Name: "usual", Class: 5}, "equal": {Name: "equal", Class: 5},
			"heavy": {Name: "heavy", Class: 5, Weight: 10}, "urgent": {Name: "urgent", Class: 0},
		}
	})
	known := chat(long(100, 4000))
	for name, c := range map[string]struct {
		key, body        string
		earliest, latest time.Duration // the turn of the last one
	}{
		"by arrival": {"usual", chat("new"), 10, 10},
		"by tenant":  {"equal", chat("new"), 6, 7},
		"by weight":  {"heavy", chat("new"), 4, 5},
		"by class":   {"urgent", chat("new"), 4, 4},
		"by cache":   {"usual", known, 4, 4},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.add("a", delayed(answerTime, answersJSON(saying(""))))
			f.ask(chatPath, known, "Authorization", "usual")
			for i := range 7 {
				f.begin(chatPath, chat(long(i, 600)), "Authorization", "usual")
			}
			f.begin(chatPath, c.body, "Authorization", c.key)
			f.begin(chatPath, c.body, "Authorization", c.key)
			if turn := f.ask(chatPath, c.body, "Authorization", c.key).took / answerTime; turn < c.earliest || turn > c.latest {
				f.Errorf("served in turn %d, want %d to %d", turn, c.earliest, c.latest)
			}
		}, withQueue(1), tenants)
	}
}

func TestWaitersFollowAReloadedLimit(t *testing.T) {
	for name, limit := range map[string]int{"lifted": 0, "raised": 3} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			engine := f.add("a", delayed(10*time.Second, chatAnswer))
			var pending []<-chan reply
			for i := range 3 {
				pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
			}
			next := f.proxy.config().Config
			next.MaxActive = limit
			f.must(f.proxy.Reconfigure(next))
			time.Sleep(time.Second)
			if n := engine.served.Load(); n != 3 {
				f.Errorf("the engine has %d requests, want 3", n)
			}
			for _, done := range pending {
				f.want(<-done, 200, "fine")
			}
		}, withQueue(1))
	}
}

// A prompt of 400 kB is assumed to take about ten seconds.
func TestWaitForTheCachedPrompt(t *testing.T) {
	for name, c := range map[string]struct {
		busyFor time.Duration
		want    string
	}{"its engine is soon free": {2 * time.Second, "home"}, "its engine stays full": {40 * time.Second, "other"}} {
		atBothDoors(t, name, func(f *virtualFleet) {
			f.add("home", delayed(c.busyFor, chatAnswer))
			other := f.add("other", chatAnswer)
			f.must(f.pool.Drain("other"))
			first := f.begin(chatPath, chat(long(1, 400000)))
			f.must(f.pool.Undrain("other"))
			second := f.begin(chatPath, chat(long(1, 400000), "fine", "go on"))
			if other.served.Load() != 0 {
				f.Errorf("the prompt is computed again without a wait")
			}
			if r := f.ask(chatPath, chat("hi")); r.backend != "other" || r.took > time.Second {
				f.Errorf("%v, want the free slot beside the waiter at once", r)
			}
			if r := <-second; r.status != 200 || r.backend != c.want || r.took > 20*time.Second {
				f.Errorf("%v, want the answer of %q within 20 s", r, c.want)
			}
			<-first
		}, withQueue(1))
	}
}

func TestWaiterTakesAnEngineThatIsNoLongerAvoided(t *testing.T) {
	inVirtualFleet(t, "it had lacked the path", func(f *virtualFleet) {
		f.add("busy", delayed(20*time.Second, chatAnswer))
		f.add("avoided", chatAnswer)
		f.pool.Avoid(f.pool.Get("avoided").Facts(), backend.Scope{Path: chatPath}, 5*time.Second)
		first := f.begin(chatPath, chat("hi"))
		if r := f.ask(chatPath, chat("hello")); r.backend != "avoided" || r.took < 4*time.Second || r.took > 6*time.Second {
			f.Errorf("%v, want the avoided engine's answer after 5 s", r)
		}
		<-first
	}, withQueue(1))
}

func TestWaiterWithoutBackendsDoesNotWaitOn(t *testing.T) {
	inVirtualFleet(t, "the last engine of a retry is drained", func(f *virtualFleet) {
		slow := delayed(20*time.Second, chatAnswer)
		f.add("full", slow)
		first := f.begin(chatPath, chat("hi"))
		breaking := f.add("breaking", aborts)
		retried := f.begin(chatPath, chat("unlucky"))
		breaking.route(chatPath, slow)
		second := f.begin(chatPath, chat("hello"))
		f.must(f.pool.Drain("full"))
		if r := <-retried; r.status != 502 || r.took > 5*time.Second {
			f.Errorf("%v, want 502 at once", r)
		}
		f.want(<-first, 200)
		f.want(<-second, 200)
	}, withQueue(1))
}

func TestEmbeddingsAndRerankingWaitAsLongAsBatches(t *testing.T) {
	inVirtualFleet(t, "one slot", func(f *virtualFleet) {
		e := f.add("a", delayed(4*time.Minute, chatAnswer))
		running := f.begin(chatPath, chat("long"))
		e.answer(answersJSON(`{"data":[]}`))
		embedding := f.begin("/v1/embeddings", `{"model":"m","input":"chunk"}`)
		reranking := f.begin("/v1/rerank", `{"model":"m","query":"q","documents":["chunk"]}`)
		f.want(f.ask(chatPath, chat("hi")), 429, "queue_timeout")
		for _, pending := range []<-chan reply{running, embedding, reranking} {
			f.want(<-pending, 200)
		}
	}, with(func(c *rigConfig) {
		c.MaxActive = 1
		c.Queue = queue.New(queue.Config{MaxWait: 30 * time.Second, MaxLowPriorityWait: 5 * time.Minute}, nil)
	}))
}

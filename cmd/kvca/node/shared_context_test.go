package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

const (
	llamaContext = 4096
	// llamaAnswerTime is longer than the queue's default timeout, so that the second round of
	// requests waits for longer than that timeout.
	llamaAnswerTime = 40 * time.Second
)

// llamaFlags says how a llamaServer was started. The zero value is the default of an older build.
type llamaFlags struct {
	hasOwnContexts bool // --parallel 4
	keepsIdleSlots bool // --cache-ram 0
	restoresSlots  bool // a cleared prompt comes back from the RAM cache, and /slots shows that it was cleared
	build          int
}

// llamaServer is a fake llama.cpp server with four slots, which counts four bytes as a token. All
// running requests fail when they overflow a shared context, unless the build is one that pauses a
// request. Completions are the clients' requests. Chats are KVCA's test requests, which take a
// second.
type llamaServer struct {
	llamaFlags
	slots chan struct{}
	// overflows counts the clients' requests that have failed. tests counts KVCA's requests, and longTests those that fill half a context.
	overflows, tests, longTests atomic.Int64

	mu      sync.Mutex
	running map[*llamaTask]bool
	// kept has the prompt of each idle slot that a request has selected by its ID.
	kept map[int]string
}

type llamaTask struct {
	tokens    int
	hasFailed bool
}

func (f *operatedFleet) addLlama(name string, flags llamaFlags) *llamaServer {
	s := &llamaServer{llamaFlags: flags, slots: make(chan struct{}, 4), running: map[*llamaTask]bool{}, kept: map[int]string{}}
	f.serve(name, s)
	return s
}

func (s *llamaServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m","owned_by":"llamacpp"}]}`)
	case "/props":
		fmt.Fprintf(w, `{"total_slots":4,"default_generation_settings":{"n_ctx":%d},"build_info":"b%d-3c585b3"}`, llamaContext, s.build)
	case "/metrics":
		w.WriteHeader(http.StatusNotImplemented)
	case "/slots":
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.restoresSlots {
			fmt.Fprintf(w, `[{"id":0,"n_prompt_tokens":%d}]`, len(s.kept[0])/4)
		}
	case "/v1/completions":
		if !s.run(w, r, llamaAnswerTime) {
			s.overflows.Add(1)
		}
	case "/v1/chat/completions":
		s.tests.Add(1)
		if r.ContentLength/4 > llamaContext/2 {
			s.longTests.Add(1)
		}
		s.run(w, r, time.Second)
	}
}

// run serves one request, and reports whether it succeeded.
func (s *llamaServer) run(w http.ResponseWriter, r *http.Request, duration time.Duration) bool {
	body, _ := io.ReadAll(r.Body)
	s.slots <- struct{}{}
	defer func() { <-s.slots }()
	task, cached := s.begin(body)
	time.Sleep(duration)
	s.mu.Lock()
	delete(s.running, task)
	s.mu.Unlock()
	if task.hasFailed {
		http.Error(w, `{"error":{"code":500,"message":"Context size has been exceeded.","type":"server_error"}}`, http.StatusInternalServerError)
		return false
	}
	fmt.Fprintf(w, `{"choices":[{"text":"x","finish_reason":"stop"}],"usage":{"prompt_tokens":%d,"completion_tokens":20},"timings":{"cache_n":%d}}`,
		task.tokens, cached)
	return true
}

func (s *llamaServer) begin(body []byte) (task *llamaTask, cached int) {
	var request struct {
		Slot *int `json:"id_slot"`
	}
	json.Unmarshal(body, &request)
	task = &llamaTask{tokens: len(body) / 4}
	s.mu.Lock()
	defer s.mu.Unlock()
	if request.Slot != nil && (s.kept[*request.Slot] == string(body) || s.restoresSlots && s.tests.Load() > 2) {
		cached = task.tokens - 1
	}
	if !s.hasOwnContexts && !s.keepsIdleSlots {
		clear(s.kept)
	}
	if request.Slot != nil {
		s.kept[*request.Slot] = string(body)
	}
	s.running[task] = true
	all := 0
	for other := range s.running {
		all += other.tokens
	}
	if all > llamaContext && !s.hasOwnContexts && s.build < 13487 {
		for other := range s.running {
			other.hasFailed = true
		}
	}
	return task, cached
}

// sendTogether sends n prompts of the given length at once, to the nodes in turn. It returns how
// many rounds of responses they took.
func (f *operatedFleet) sendTogether(n, tokens int, members string) (rounds int) {
	f.Helper()
	began := time.Now()
	var clients sync.WaitGroup
	for i := range n {
		clients.Go(func() {
			prompt := fmt.Sprint(i, began, strings.Repeat("word", tokens))
			url := f.nodes[i%len(f.nodes)].ClientURL() + "/v1/completions"
			if status, text := f.postTo(url, fmt.Sprintf(`{"model":"m",%s"prompt":%q}`, members, prompt)); status != http.StatusOK {
				f.Errorf("a request got %d: %s", status, text)
			}
		})
	}
	clients.Wait()
	return int(time.Since(began).Round(llamaAnswerTime) / llamaAnswerTime)
}

// onOneNodeAndThree runs a test with a cluster of each size. start starts the nodes with a configuration.
func onOneNodeAndThree(t *testing.T, test func(f *operatedFleet, start func(config string))) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				test(f, func(config string) {
					f.start(config)
					for range nodes - 1 {
						f.start("")
					}
					time.Sleep(10 * time.Second)
				})
			})
		})
	}
}

func TestSharedContextDoesNotOverflowWithDefaultSettings(t *testing.T) {
	onOneNodeAndThree(t, func(f *operatedFleet, start func(string)) {
		one := f.addLlama("one", llamaFlags{})
		two := f.addLlama("two", llamaFlags{restoresSlots: true})
		start("backend: [one=$one, two=$two]")
		f.sendTogether(6, 1500, "")
		// Each server holds two of these prompts. A context check drains a server, so a check that
		// begins between two admissions costs an extra round. Each node runs its own checks.
		if rounds := f.sendTogether(12, 1500, `"max_tokens":32000,`); rounds < 3 || rounds > 4 {
			f.Errorf("twelve long prompts took %d rounds, want 3, or 4 beside a check", rounds)
		}
		if rounds := f.sendTogether(24, 100, `"max_tokens":32000,`); rounds != 3 {
			f.Errorf("short prompts with a high limit took %d rounds, want 3 as without a guard", rounds)
		}
		if n := one.overflows.Load() + two.overflows.Load(); n > 0 {
			f.Errorf("%d requests failed", n)
		}
		// With several nodes, one node's short test request can refill a slot that another node is
		// checking.
		if n := one.longTests.Load() + two.longTests.Load(); n > 0 && len(f.nodes) == 1 {
			f.Errorf("servers that clear their idle slots got %d long tests", n)
		}
	})
}

func TestStudyContextCheckFailsNoRequest(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	onOneNodeAndThree(t, func(f *operatedFleet, start func(string)) {
		llama := f.addLlama("llama", llamaFlags{keepsIdleSlots: true})
		start("backend: [llama=$llama]")
		f.sendTogether(9, 1500, "")
		f.sendTogether(9, 1500, "")
		tested := llama.longTests.Load()
		time.Sleep(time.Hour)
		f.sendTogether(9, 1500, "")
		if llama.overflows.Load() > 0 || tested == 0 || llama.longTests.Load() > int64(2*len(f.nodes)) {
			f.Errorf("%d requests failed, with %d long tests", llama.overflows.Load(), llama.longTests.Load())
		}
	})
}

func TestRequestThatOverflowsOneServerGoesToAnotherKindAtOnce(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		llama := f.addLlama("llama", llamaFlags{})
		f.addTrained("other")
		f.start("policy: round-robin\nbackend: [llama=$llama, other=$other]")
		if rounds := f.sendTogether(40, 1500, ""); rounds > 1 || llama.overflows.Load() > 0 {
			f.Errorf("the requests took %d rounds, with %d overflows", rounds, llama.overflows.Load())
		}
	})
}

func TestStudySlotsWithSeparateContextsAreNotGuardedForLong(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, flag := range []string{"", "max_active: auto\n"} {
		onOneNodeAndThree(t, func(f *operatedFleet, start func(string)) {
			llama := f.addLlama("llama", llamaFlags{hasOwnContexts: true})
			start(flag + "queue_wait: 10m\nbackend: [llama=$llama]")
			f.sendTogether(1, 3000, `"max_tokens":20,`)
			if n := llama.tests.Load(); n > 0 {
				f.Errorf("no request has waited, and the server got %d tests", n)
			}
			f.sendTogether(6, 3000, `"max_tokens":20,`)
			f.sendTogether(6, 3000, `"max_tokens":20,`)
			if rounds := f.sendTogether(4, 3000, `"max_tokens":20,`); rounds != 1 {
				f.Errorf("four requests on four slots took %d rounds", rounds)
			}
		})
	}
}

func TestBuildThatPausesRequestsIsNotGuarded(t *testing.T) {
	for build, want := range map[int]int{13486: 4, 13487: 1} {
		inOperatedFleet(t, func(f *operatedFleet) {
			f.addLlama("llama", llamaFlags{build: build})
			f.start("backend: [llama=$llama]")
			if rounds := f.sendTogether(4, 3000, ""); rounds != want {
				f.Errorf("four requests on build %d took %d rounds, want %d", build, rounds, want)
			}
		})
	}
}

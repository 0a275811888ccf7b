package scaletest

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"runtime/pprof"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/random"
	"kvca/router/queue/worktime"
)

var profileFile = flag.String("profile", "", "write the CPU profile of each run to this file, in place of the last")

const (
	// scenarioVariable gives a child process its scenario, as JSON.
	scenarioVariable = "KVCATEST_SCENARIO"
	// figuresPrefix begins the last line of a child's output.
	figuresPrefix = "figures: "
	// runTimeout is in real time. It ends a run whose virtual time stands still.
	runTimeout = time.Hour
)

// scenario describes one run.
type scenario struct {
	Seed           uint64
	Nodes, Engines int
	// Profile is the name of the engines' timing profile, and KVTokens is the size of each KV
	// cache.
	Profile  string
	KVTokens int
	// Settings are added to every node's configuration file.
	Settings map[string]any
	Loads    []load
	// Distance is the one-way latency to a second region, which has every other node. Clients and
	// engines are close to all nodes.
	Distance time.Duration
	// HasOwnProbes lets each node make all probes itself, as nodes of 0.9.0 do.
	HasOwnProbes bool
	// Ramp is the time over which the workers begin.
	Ramp   time.Duration
	Phases []phase
	// IsCharged lets the scheduler's work take as much virtual time as it takes CPU.
	IsCharged bool
	// Binary is the path of a real node that runs in real time, or "". Its engines take Slowness times as long as their profile says.
	Binary   string
	Slowness time.Duration
}

// phase is a period of a run. It is measured only if it has a name.
type phase struct {
	Name     string
	Duration time.Duration
	// Fault happens at its start, unless it is "".
	Fault string
}

// The faults.
const (
	restartEngines = "restart engines"
	killScheduler  = "kill the scheduler"
)

// play runs a scenario in a process of its own, which saves the time of draining the backlog. It prints and returns the figures.
func play(t *testing.T, s scenario) (all []figures) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), runTimeout)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-profile", *profileFile)
	child.Env = append(os.Environ(), scenarioVariable+"="+string(must(json.Marshal(s))))
	if s.Binary == "" {
		child.Env = append(child.Env, "GOGC=200", "GOMEMLIMIT=10GiB", "GOMAXPROCS=1")
	}
	text, err := child.CombinedOutput()
	if _, last, _ := strings.Cut(string(text), figuresPrefix); err == nil {
		err = json.Unmarshal([]byte(last), &all)
	}
	if err != nil {
		t.Fatalf("play %d nodes on %d engines: %v\n%.6000s", s.Nodes, s.Engines, err, text)
	}
	cpu := child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	fmt.Printf("%s: %d nodes, %d engines, seed %d (%v of CPU)\n", t.Name(), s.Nodes, s.Engines, s.Seed, cpu.Round(time.Second))
	for _, f := range all {
		fmt.Println(f)
	}
	return all
}

// TestMain restricts a child process to the test that runs its scenario.
func TestMain(m *testing.M) {
	flag.Parse()
	if os.Getenv(scenarioVariable) != "" {
		flag.Set("test.run", "^TestOneRun$")
	}
	m.Run()
}

// TestOneRun is the child process of play. In any other process, it runs a small scenario as such a
// child.
func TestOneRun(t *testing.T) {
	text := os.Getenv(scenarioVariable)
	if text == "" {
		s := chatsBesideAgents(2, 2)
		s.Phases = []phase{{Name: "start", Duration: 6 * time.Second}}
		if f := play(t, s)[0]; f.Output == 0 || f.Loads[agents].Answers == 0 || f.Waiters > 0 {
			t.Errorf("want output and answers, and no waiter at the start")
		}
		return
	}
	var s scenario
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // runs last; exit, because the clients never stop and the test could not end
		if !t.Failed() {
			syscall.Exit(0)
		}
	})
	var all []figures
	if s.Binary == "" {
		all = playInVirtualTime(t, s)
	} else {
		w, node := newRealWorld(t, s)
		t.Cleanup(node.Kill)
		all = w.playPhases()
	}
	fmt.Println(figuresPrefix + string(must(json.Marshal(all))))
}

func playInVirtualTime(t *testing.T, s scenario) []figures {
	// The first call to signal.Notify starts goroutines that never end. They must not belong to a
	// synctest bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	random.Replace(simtest.MomentSource(s.Seed))
	if s.IsCharged {
		worktime.Replace(charge)
	}
	if *profileFile != "" {
		pprof.StartCPUProfile(must(os.Create(*profileFile)))
		defer pprof.StopCPUProfile()
	}
	result := make(chan []figures, 1)
	go simtest.Test(t, func(*testing.T) {
		result <- newWorld(s).playPhases()
		time.Sleep(runTimeout)
	})
	return <-result
}

// charge runs work, and then sleeps for as long as the CPU time that it used.
func charge(work func()) time.Duration {
	runtime.LockOSThread()
	before := threadCPU()
	work()
	took := threadCPU() - before
	runtime.UnlockOSThread()
	time.Sleep(took)
	return took
}

func threadCPU() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err)
	}
	return time.Duration(t.Nano())
}

func (w *world) playPhases() (all []figures) {
	for i, l := range w.Loads {
		go w.startClients(l, uint64(i))
	}
	for _, p := range w.Phases {
		switch p.Fault {
		case restartEngines:
			go w.restartEngines()
		case killScheduler:
			w.killScheduler()
		}
		if p.Name == "" {
			time.Sleep(p.Duration)
			continue
		}
		before := w.snapshot()
		time.Sleep(p.Duration)
		all = append(all, w.since(before, p.Name))
	}
	return all
}

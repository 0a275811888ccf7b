package combinations

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	oldrand "math/rand"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/cryptotest"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/random"
	"kvca/router/queue/admission"
)

const (
	// childVariable is the environment variable that marks a child process, which does one run.
	childVariable = "COMBINATIONS_CHILD"
	// These markers begin the sections that follow the failures in a run's output.
	summaryPrefix = "summary: "
	historyTitle  = "--- history\n"
)

// summary is what a child process reports to the parent.
type summary struct {
	Tally tally
	// Course is a hash of the status and the engines of each request; 0 after a crash.
	Course uint64
}

// runHere runs one scenario in this process. A child process prints its history only if it fails,
// hangs or leaks a goroutine.
func runHere(t *testing.T, seed uint64, names []string) {
	var playing atomic.Pointer[world]
	printHistory := func() {
		if w := playing.Load(); w != nil {
			w.printHistory()
		}
	}
	defer watchForHang(printHistory)()
	passed := false
	defer func() {
		if !passed || os.Getenv(childVariable) == "" {
			printHistory()
		}
	}()
	seedProcess(t, seed)
	simtest.Test(t, func(t *testing.T) {
		s := newScenario(seed, names)
		if s.hasLargePools {
			admission.MaxSmallPool = 1
		}
		w := newWorld(t, s)
		playing.Store(w)
		defer w.close()
		w.play()
		text, err := json.Marshal(summary{Tally: w.tally, Course: w.course()})
		w.must(err)
		fmt.Println(summaryPrefix + string(text))
	})
	passed = !t.Failed()
}

// seedProcess seeds every random generator that Go lets a program seed. The runtime's own
// generators stay random. They decide the order of map iteration, of select cases, and of timers
// that fire at the same time.
func seedProcess(t *testing.T, seed uint64) {
	random.Replace(simtest.MomentSource(seed))
	cryptotest.SetGlobalRandom(t, seed)
	t.Setenv("GODEBUG", os.Getenv("GODEBUG")+",randseednop=0")
	//lint:ignore SA1019 memberlist draws from the global generator of math/rand
	oldrand.Seed(int64(seed))
}

func (w *world) course() uint64 {
	h := fnv.New64a()
	for _, r := range w.requests {
		fmt.Fprintln(h, r.status)
		for _, v := range r.visits {
			fmt.Fprintln(h, v.engine.id)
		}
	}
	return h.Sum64()
}

// run is the result of one scenario in a child process.
type run struct {
	seed     uint64
	features []string
	output   string
	// failure identifies the first thing that went wrong, or is "".
	failure string
	summary summary // empty after a crash
}

// brokenPromise finds the name of the check that has failed first.
var brokenPromise = regexp.MustCompile(`broken promise "[^"]*"`)

// runChild runs a seed in a child process. It sets no timeout, because the child detects its own
// hangs.
func runChild(seed uint64, names []string) run {
	child := exec.Command(os.Args[0], "-test.run", "^TestCombinations", "-seed", fmt.Sprint(seed), "-features", featureList(names))
	// One processor makes a run cheaper and more repeatable. A quarter of the runs get two, to find
	// bugs that need parallelism.
	processors := 1
	if seed%8 < 2 {
		processors = 2
	}
	child.Env = append(os.Environ(), childVariable+"=1", "GOGC=400", fmt.Sprint("GOMAXPROCS=", processors))
	text, err := child.CombinedOutput()
	r := run{seed: seed, features: names, output: string(text)}
	_, rest, _ := strings.Cut(r.output, summaryPrefix)
	json.NewDecoder(strings.NewReader(rest)).Decode(&r.summary)
	if err != nil {
		r.failure = brokenPromise.FindString(r.output)
	}
	if err != nil && r.failure == "" {
		r.failure = "crash"
	}
	return r
}

var (
	// idleStack matches the stack of a goroutine that only waits for virtual time. A hang prints
	// hundreds of them.
	idleStack = regexp.MustCompile(`goroutine \d+ \[[^\]]*\(durable\)[^\]]*\]:\n(.+\n)+\n?`)
	// keptOnly matches the parts of the output that are too long for the test log, and only go to
	// the file.
	keptOnly = regexp.MustCompile(`(?s)` + historyTitle + `.*` + historyEnd + `|` + summaryPrefix + `[^\n]*\n`)
)

// keep writes the whole output of a failed run to a file that outlasts the test. It returns the
// failures and the file's name, or the whole output if the file can't be written.
func (r run) keep() string {
	file, err := os.CreateTemp("", fmt.Sprintf("kvca-combinations-%d-*.txt", r.seed))
	if err != nil {
		return r.output
	}
	defer file.Close()
	if _, err := file.WriteString(r.output); err != nil {
		return r.output
	}
	failures := keptOnly.ReplaceAllString(r.output, "")
	if strings.Contains(failures, hangTitle) {
		failures = idleStack.ReplaceAllString(failures, "")
	}
	return fmt.Sprintf("%.12000s\nThe whole history is in %s", failures, file.Name())
}

const historyEnd = "--- end of the history\n"

// printHistory prints the whole run for debugging. After a hang, a goroutine may hold w.mu forever,
// so printHistory continues without the lock if the lock is taken.
func (w *world) printHistory() {
	if w.mu.TryLock() {
		defer w.mu.Unlock()
	}
	fmt.Print(historyTitle)
	defer fmt.Print(historyEnd)
	fmt.Printf("-seed %d -features %s\n", w.seed, featureList(w.features))
	for _, settings := range w.allSettings {
		fmt.Println("settings:", settings)
	}
	for _, e := range w.engines {
		fmt.Printf("engine: %+v\n", *e)
	}
	for _, t := range w.tenants {
		fmt.Printf("tenant: %+v\n", *t)
	}
	for _, i := range w.incidents {
		fmt.Println("incident:", i)
	}
	fmt.Println("aborts:", w.aborts)
	for _, r := range w.requests {
		fmt.Println(r)
	}
	for _, g := range w.gateways {
		fmt.Printf("--- log of %s\n%s", g.name, &g.log)
	}
}

package admissiontest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/random"
)

// The modes in which a draw is run.
const (
	noQueue    = "no-queue"
	chatsAlone = "chats-alone"
	withAuto   = "auto"
	// byDefault does not set --max-active.
	byDefault = "default"
	// withGenerousGoal is auto with a time_per_token for the chats that is too long to slow down
	// any batch.
	withGenerousGoal = "generous"
)

const (
	// figuresPrefix begins the last line of a run's output.
	figuresPrefix = "figures: "
	// childTest selects the test that does one run.
	childTest = "^TestAutoKeepsItsBounds$"
	// runTimeout is in real time. It ends a run whose virtual time stands still.
	runTimeout = 5 * time.Minute
)

// runHere does one run, prints its figures, and exits the process. Exiting saves the time of
// draining the backlog.
func runHere(t *testing.T, d draw, mode string) {
	// The first call to signal.Notify starts goroutines that never end. They must not belong to a
	// synctest bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	random.Replace(simtest.MomentSource(d.seed))
	simtest.Test(t, func(*testing.T) {
		w := newWorld(d, mode)
		if *timeline > 0 {
			go w.printTimeline(*timeline)
		}
		fmt.Println(figuresPrefix + asJSON(w.play()))
		syscall.Exit(0)
	})
}

// run is the result of one child process.
type run struct {
	figures
	output string // what it printed before the figures
	cpu    time.Duration
}

// player runs draws with a test binary of this package.
type player struct {
	program string
	// file caches the figures, unless it is "". A line has a run's description, a tab, and JSON.
	// Lines are only appended, so several processes may share the file.
	file string
}

var thisVersion = player{program: os.Args[0]}

// play returns a run's figures from the cache file, or does the run and caches its figures.
func (p player) play(ctx context.Context, d draw, mode string) (r run, err error) {
	if p.file == "" {
		return p.runChild(ctx, d, mode)
	}
	key := fmt.Sprintf("%s %d %v\t", mode, d.seed, d)
	text, err := os.ReadFile(p.file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return r, err
	}
	if _, rest, found := strings.Cut(string(text), key); found {
		err = json.NewDecoder(strings.NewReader(rest)).Decode(&r.figures)
		return r, err
	}
	if r, err = p.runChild(ctx, d, mode); err != nil {
		return r, err
	}
	return r, p.appendLine(key + asJSON(r.figures))
}

func (p player) appendLine(line string) error {
	file, err := os.OpenFile(p.file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(line + "\n")
	return errors.Join(err, file.Close())
}

func (p player) runChild(ctx context.Context, d draw, mode string) (r run, err error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	child := exec.CommandContext(ctx, p.program, "-test.run", childTest,
		"-draws", fmt.Sprint(d.seed), "-mode", mode, fmt.Sprint("-plain=", d.isPlain), "-timeline", timeline.String())
	child.Env = append(os.Environ(), "GOGC=400", "GOMAXPROCS=1")
	text, err := child.CombinedOutput()
	output, last, _ := strings.Cut(string(text), figuresPrefix)
	if err == nil {
		err = json.NewDecoder(strings.NewReader(last)).Decode(&r.figures)
	}
	if err != nil {
		return r, fmt.Errorf("run -draws %d -mode %s: %w\n%.6000s", d.seed, mode, err, text)
	}
	r.output = output
	r.cpu = child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	return r, nil
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
)

// feature is a row of the command `features`: a setup, and what its clients do.
type feature struct {
	name  string
	sizes []int
	use   use
	setup setup
}

// use is what clients do. The clients of a trial call do at the same time.
type use struct {
	do func(ctx context.Context, c *client) error
	// answerTokens is the length of a streamed answer, also for the plain chat beside it. 0 is a short one.
	answerTokens int
	// goal is the most CPU that it should take, as a multiple of the plain chat's. 0 is featureGoal.
	goal float64
}

const (
	featureGoal = 2.5
	// The sizes of a request, or of an answer where that is the large one, in bytes.
	small, large = 2_000, 400_000
	// featureRounds is how often a row and the plain chat take turns.
	featureRounds = 3
)

var both = []int{small, large}

// features times each row beside a node without features that gets plain chats of the same size.
func features(f *flag.FlagSet) scenario {
	pattern := f.String("rows", "", "measure only rows that match this regular expression, such as '^split.*/400k'")
	slice := f.Duration("slice", 200*time.Millisecond, "time of a row, and of the plain chat, in one round")
	tokenizer := f.String("tokenizer", ".tools/tokenizers/qwen3", "folder with a tokenizer and a chat template; .ci/testdata fetches the default")
	profiles := f.String("profiles", "", "folder that gets a CPU profile of each row, of 5 s")
	return func(ctx context.Context, r *rig) error {
		rows, err := regexp.Compile(*pattern)
		if err != nil {
			return fmt.Errorf("-rows: %w", err)
		}
		run := &featureRun{rig: r, slice: *slice, tokenizer: absolute(*tokenizer), profiles: *profiles}
		return run.measureAll(ctx, rows)
	}
}

type featureRun struct {
	*rig
	slice               time.Duration
	tokenizer, profiles string
	plain               *site
}

func (r *featureRun) measureAll(ctx context.Context, rows *regexp.Regexp) (err error) {
	if r.plain, err = r.openSite(ctx, setup{}, large); err != nil {
		return err
	}
	defer r.plain.close()
	r.Printf("CPU microseconds of a use, of all KVCA's processes; medians of %d rounds of %v in turns with the plain chat\n\n", featureRounds, r.slice)
	r.Printf("    %-28s %9s %9s %7s %6s\n", "row", "CPU", "chat", "ratio", "goal")
	var verdicts report.Writer
	measured := 0
	for _, f := range featureRows {
		for _, size := range f.sizes {
			if name := fmt.Sprintf("%s/%dk", f.name, size/1000); rows.MatchString(name) && ctx.Err() == nil {
				r.reportRow(ctx, name, f, size, &verdicts)
				measured++
			}
		}
	}
	if measured == 0 {
		return fmt.Errorf("-rows is %q, want a part of a name such as chat/400k", rows)
	}
	r.Printf("\n")
	r.Append(&verdicts)
	r.Check(!verdicts.Broken, "all %d rows got the right answers, and used their features", measured)
	return nil
}

// reportRow prints a row's line. A failure or a missed goal goes to verdicts.
func (r *featureRun) reportRow(ctx context.Context, name string, f feature, size int, verdicts *report.Writer) {
	cost, chat, ratio, err := r.measure(ctx, name, f, size)
	if err != nil {
		verdicts.Check(false, "%s: %.600v", name, err)
		return
	}
	goal := featureGoal
	if f.use.goal > 0 {
		goal = f.use.goal
	}
	r.Printf("    %-28s %9.0f %9.0f %7.2f %6.2f\n", name, cost, chat, ratio, goal)
	if ratio > goal {
		verdicts.Goal(ratio, goal, "%s takes %.2f times the plain chat; at most %.2f", name, ratio, goal)
	}
}

// measure returns the CPU microseconds of a use and of a plain chat, and their ratio.
func (r *featureRun) measure(ctx context.Context, name string, f feature, size int) (cost, chat, ratio float64, err error) {
	s, err := r.openSite(ctx, f.setup, size)
	if err != nil {
		return 0, 0, 0, err
	}
	defer s.close()
	baseline := r.plain
	if f.setup.baseline != nil {
		if baseline, err = r.openSite(ctx, *f.setup.baseline, size); err != nil {
			return 0, 0, 0, err
		}
		defer baseline.close()
	}
	plainUse := chatAPI.streamed(f.use.answerTokens)
	own, plain := r.newTrial(s, f.use, size), r.newTrial(baseline, plainUse, size)
	var costs, chats, ratios []float64
	for round := -1; round < featureRounds; round++ { // the first warms up
		cost, errOwn := own.run(ctx, r.slice, f.setup)
		chat, errPlain := plain.run(ctx, r.slice, f.setup)
		if err := errors.Join(errOwn, errPlain); err != nil {
			return 0, 0, 0, err
		}
		if round >= 0 {
			costs, chats, ratios = append(costs, cost), append(chats, chat), append(ratios, cost/chat)
		}
	}
	if r.profiles != "" {
		err = s.profile(ctx, r.profiles, name, func(d time.Duration) error {
			_, err := own.run(ctx, d, f.setup)
			return err
		})
	}
	return median(costs), median(chats), median(ratios), errors.Join(err, s.checkUsed(ctx, own.uses.Load()))
}

// trial is the clients of one use at one site.
type trial struct {
	site    *site
	use     use
	clients []*client
	uses    atomic.Int64
}

// maxClients bounds setup.clients.
const maxClients = 8

func (r *featureRun) newTrial(s *site, u use, size int) *trial {
	t := &trial{site: s, use: u}
	for range maxClients {
		r.seed++
		t.clients = append(t.clients, &client{site: s, size: size, chance: rand.New(rand.NewPCG(r.seed, 0))})
	}
	return t
}

// run lets the clients of a setup have whole conversations for about d, and returns the CPU microseconds of one use.
func (t *trial) run(ctx context.Context, d time.Duration, like setup) (float64, error) {
	clients := max(like.clients, 1)
	before, errBefore := t.site.cpu()
	usesBefore, end := t.uses.Load(), time.Now().Add(d)
	errs := make([]error, clients)
	var running sync.WaitGroup
	for i, c := range t.clients[:clients] {
		running.Go(func() {
			for turn := 0; errs[i] == nil && (turn == 0 || turn%conversationTurns != 0 || time.Now().Before(end)); turn++ {
				ctx, cancel := context.WithTimeout(ctx, requestTime)
				errs[i] = t.use.do(ctx, c)
				cancel()
				t.uses.Add(1)
				time.Sleep(like.pause)
			}
		})
	}
	running.Wait()
	after, errAfter := t.site.cpu()
	errs = slices.CompactFunc(errs, func(a, b error) bool { return a != nil && b != nil }) // mostly the same
	return float64((after - before).Microseconds()) / float64(t.uses.Load()-usesBefore), errors.Join(append(errs, errBefore, errAfter)...)
}

// cpu is what KVCA's processes at the site have used so far.
func (s *site) cpu() (time.Duration, error) {
	sum := time.Duration(s.commandCPU.Load())
	for _, pid := range s.pids {
		used, err := testbed.CPUOf(pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

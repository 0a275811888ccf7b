// Command replay checks that this version treats ordinary traffic as a release does. make replay runs it.
//
// It starts both programs in front of scripted engines, and sends the same valid requests through each. For every exchange it compares what
// the engine received, what the client received, the number of attempts, and the bill in the access log. It also compares how many
// requests an engine gets at once.
//
// The traffic is the product of four tables: the engines in dialects.go, their APIs in apis.go, the number of tenants, and the variants
// in variants.go, such as a chunked request or a stream whose lines end in CRLF. To cover a new feature of an API, add a variant.
//
// The exit status is 1 if there is a difference that intended.go does not list, or if a listed one does not occur.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// timeLimit bounds the whole check.
	timeLimit = 10 * time.Minute
	// parallelSetups is how many setups run at once. Each runs one gateway at a time.
	parallelSetups = 6
)

type options struct {
	release, current string // programs
	commit           string
	seed             uint64
	only             *regexp.Regexp
	showsAll         bool
}

func main() {
	o := options{only: regexp.MustCompile("")}
	flag.StringVar(&o.release, "release", "", "path of the release's program")
	flag.StringVar(&o.commit, "commit", "", "the release's commit, as intended.go names it")
	flag.StringVar(&o.current, "current", "bin/kvca", "path of this version's program")
	flag.Uint64Var(&o.seed, "seed", 1, "chooses the texts, the combinations of variants, and their order")
	flag.TextVar(o.only, "only", regexp.MustCompile(""), "run only the setups that match, such as 'vllm, one tenant'")
	flag.BoolVar(&o.showsAll, "all", false, "print every unexpected difference, and not one example of each kind")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := check(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "replay:", err)
		os.Exit(1)
	}
}

func check(ctx context.Context, o options) error {
	if o.release == "" {
		return errors.New("want -release")
	}
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	setups := slices.DeleteFunc(allSetups(), func(s setup) bool { return !o.only.MatchString(s.String()) })
	if len(setups) == 0 {
		return fmt.Errorf("no setup matches -only %q", o.only)
	}
	outcomes, err := runSetups(ctx, o, setups)
	if err != nil {
		return err
	}
	v := judge(outcomes, intended, o.commit)
	if len(setups) < len(allSetups()) { // the other changes may occur in the setups that were left out
		v.changes = slices.DeleteFunc(v.changes, func(c *change) bool { return v.explained[c] == 0 })
	}
	v.print(os.Stdout, o.showsAll)
	fmt.Printf("compared %d exchanges in %d setups with %s, seed %d\n", len(outcomes), len(setups), o.release, o.seed)
	return v.err()
}

func allSetups() (setups []setup) {
	for _, d := range dialects {
		setups = append(setups,
			setup{dialect: d, tenancy: noTenants},
			setup{dialect: d, tenancy: oneTenant},
			setup{dialect: d, tenancy: severalTenants},
			setup{dialect: d, tenancy: noTenants, queues: true})
	}
	return setups
}

func runSetups(ctx context.Context, o options, setups []setup) ([]outcome, error) {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelSetups)
	outcomes := make([][]outcome, len(setups))
	for i, s := range setups {
		group.Go(func() (err error) {
			outcomes[i], err = runSetup(ctx, o, s)
			return err
		})
	}
	err := group.Wait()
	return slices.Concat(outcomes...), err
}

func runSetup(ctx context.Context, o options, s setup) ([]outcome, error) {
	exchanges := drawExchanges(s, o.seed)
	question := documentQuestion(s)
	direct, err := replayDirectly(ctx, exchanges)
	if err != nil {
		return nil, err
	}
	direct[question.id] = record{"engine.concurrency": strconv.Itoa(slotCount)}
	var versions []map[string]record
	for _, program := range []string{o.release, o.current} {
		records, err := replayThrough(ctx, program, exchanges)
		if err != nil {
			return nil, err
		}
		records[question.id], err = measureConcurrency(ctx, program, question)
		if err != nil {
			return nil, err
		}
		versions = append(versions, records)
	}
	var outcomes []outcome
	for _, x := range append(exchanges, question) {
		outcomes = append(outcomes, outcome{exchange: x, release: versions[0][x.id], current: versions[1][x.id], direct: direct[x.id]})
	}
	return outcomes, nil
}

// replayDirectly sends the exchanges of one setup straight to an engine. Their bills are the bills
// of the script.
func replayDirectly(ctx context.Context, exchanges []*exchange) (map[string]record, error) {
	var s script
	engine := newEngine(exchanges[0].setup.dialect, s.serve)
	defer engine.Close()
	c := newClient(engine.URL)
	defer c.close()
	records := make(map[string]record)
	for _, x := range exchanges {
		r, err := s.play(ctx, c, x)
		if err != nil {
			return nil, err
		}
		r.addBill(scriptedBill(x))
		records[x.id] = r
	}
	return records, nil
}

// replayThrough sends the exchanges of one setup through gateways, and returns their records by id. A fleet has two engines, so that
// a gateway can retry. A provider has one address.
func replayThrough(ctx context.Context, program string, exchanges []*exchange) (map[string]record, error) {
	var s script
	setup := exchanges[0].setup
	engines := []*server{newEngine(setup.dialect, s.serve)}
	if !setup.dialect.isProvider {
		engines = append(engines, newEngine(setup.dialect, s.serve))
	}
	for _, engine := range engines {
		defer engine.Close()
	}
	records := make(map[string]record)
	for len(records) < len(exchanges) {
		g, err := startGateway(ctx, program, setup, engines...)
		if err != nil {
			return nil, err
		}
		err = replayUntilFailure(ctx, g, &s, exchanges[len(records):], records)
		g.close()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", program, err)
		}
	}
	return records, nil
}

// replayUntilFailure adds the records of the exchanges up to the first that fails or is retried, and stops the gateway. After a failure,
// a gateway's choice between two engines depends on chance and on the clock, so the next exchange needs a new gateway.
func replayUntilFailure(ctx context.Context, g *gateway, s *script, exchanges []*exchange, records map[string]record) error {
	c := newClient(g.url)
	defer c.close()
	for _, x := range exchanges {
		r, err := s.play(ctx, c, x)
		if err != nil {
			return fmt.Errorf("%w\n%s", err, g.child.Log())
		}
		records[x.id] = r
		hasFailed := r["engine.attempts"] != "1" || r["client.status"] >= "400" || r["client.end"] != "complete"
		if hasFailed && !x.setup.dialect.isProvider {
			break
		}
	}
	c.close() // a stopping gateway would wait for the HTTP/2 connection
	g.stop()
	return addBills(g.accessLog(), records)
}

package testbed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/load"
)

// Fakes are fake backends in a process of their own, which may be started again.
type Fakes struct {
	*Child
	Config load.FakeConfig
	// URLs are the backends' base URLs.
	URLs []string
}

// Start runs e.Self's command "fake" and returns when all backends listen.
func (f *Fakes) Start(ctx context.Context, e *Env) error {
	c := &f.Config
	child, err := StartChild(ctx, ChildSpec{Name: fmt.Sprint("fake-", c.Port), Dir: e.Dir, Args: []string{
		e.Self, "fake", "-host", c.Host, "-port", strconv.Itoa(c.Port), "-backends", strconv.Itoa(c.Backends), "-model", c.Model,
		"-delay", c.Delay.String(), "-spread", c.Spread.String(), "-chunks", strconv.Itoa(c.Chunks), "-chunk-delay", c.ChunkDelay.String(),
		"-adapters", c.Adapters, "-attention", c.Attention.String(),
	}})
	if err != nil {
		return err
	}
	err = child.Await(ctx, 10*time.Second, func() error {
		text, err := os.ReadFile(child.log)
		if f.URLs = strings.Fields(string(text)); bytes.Count(text, []byte("http://")) < c.Backends {
			return cmp.Or(err, errors.New("not all backends are up"))
		}
		return nil
	})
	if err != nil {
		child.Close()
		return fmt.Errorf("start fake backends: %w", err)
	}
	f.Child = child
	return nil
}

// Stats is what the backends were asked so far.
func (f *Fakes) Stats(ctx context.Context) (load.FakeStats, error) {
	return load.FetchFakeStats(ctx, f.URLs[0])
}

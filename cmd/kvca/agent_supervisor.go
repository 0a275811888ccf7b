package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/timing"
)

// supervisor starts an engine and restarts it when it exits.
type supervisor struct {
	argv   []string
	env    []string
	events string // the endpoint of its events, as --events takes it
	grace  time.Duration
	log    *slog.Logger
	out    io.Writer
	errs   io.Writer
}

// Restart delays double from firstRestart to lastRestart, and reset after a run of steadyRun.
const (
	firstRestart = time.Second
	lastRestart  = 30 * time.Second
	steadyRun    = time.Minute
)

// newSupervisor prepares the engine's command with free loopback ports for its events. vLLM
// connects to an endpoint without a wildcard, so the agent listens there. The engine always binds
// the replay socket.
func newSupervisor(s *config.Agent, log *slog.Logger, out, errs io.Writer) (*supervisor, error) {
	events, err := freePort()
	if err != nil {
		return nil, err
	}
	replay, err := freePort()
	if err != nil {
		return nil, err
	}
	p := &supervisor{
		events: fmt.Sprintf("bind:tcp://%s,tcp://%s", events, replay), grace: s.Grace,
		log: log.With("engine", filepath.Base(s.Command[0])), out: out, errs: errs,
	}
	p.argv, p.env = withEvents(s.Command, events, replay), os.Environ()
	if _, err := exec.LookPath(p.argv[0]); err != nil {
		return nil, fmt.Errorf("start the engine: %w", err)
	}
	return p, nil
}

// withEvents adds the flags that make vLLM or SGLang publish events, unless they are given. vLLM
// adds its data-parallel rank to the ports, so the rank is subtracted here.
func withEvents(command []string, events, replay netip.AddrPort) []string {
	argv := slices.Clone(command)
	isSGLang := slices.ContainsFunc(command, func(word string) bool { return strings.Contains(word, "sglang") })
	config := map[string]any{"publisher": "zmq"}
	rank := 0
	if !isSGLang {
		config["enable_kv_cache_events"] = true
		if !hasFlag(argv, "--no-enable-prefix-caching") {
			argv = withFlag(argv, "--enable-prefix-caching", "")
		}
		rank = dataParallelRank(argv)
	}
	for name, at := range map[string]netip.AddrPort{"endpoint": events, "replay_endpoint": replay} {
		config[name] = fmt.Sprintf("tcp://%s:%d", at.Addr(), int(at.Port())-rank)
	}
	text, _ := json.Marshal(config) // strings and a bool: can't fail
	return withFlag(argv, "--kv-events-config", string(text))
}

// dataParallelRank is the rank that vLLM is given by its command, 0 without one.
func dataParallelRank(argv []string) int {
	for i, word := range argv {
		name, value, joined := strings.Cut(word, "=")
		if !isFlag(name, "--data-parallel-rank") && name != "-dpn" {
			continue
		}
		if !joined && i+1 < len(argv) {
			value = argv[i+1]
		}
		if rank, err := strconv.Atoi(value); err == nil && rank > 0 && rank < 1024 {
			return rank
		}
	}
	return 0
}

// isFlag reports whether word is the named flag. Engines also accept underscores.
func isFlag(word, name string) bool {
	return strings.HasPrefix(word, "--") && strings.ReplaceAll(word, "_", "-") == name
}

func hasFlag(argv []string, name string) bool {
	return slices.ContainsFunc(argv, func(word string) bool {
		word, _, _ = strings.Cut(word, "=")
		return isFlag(word, name)
	})
}

// withFlag adds a flag unless the command has it.
func withFlag(argv []string, name, value string) []string {
	if hasFlag(argv, name) {
		return argv
	}
	if argv = append(argv, name); value != "" {
		argv = append(argv, value)
	}
	return argv
}

// run keeps the engine running until ctx ends, and then ends it.
func (p *supervisor) run(ctx context.Context) error {
	for wait := firstRestart; ; wait = min(2*wait, lastRestart) {
		began := time.Now()
		err := p.runOnce(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if time.Since(began) >= steadyRun {
			wait = firstRestart
		}
		p.log.Error("engine exited; restarting it", "after", time.Since(began).Round(time.Second), "error", err, "in", wait)
		if !timing.Sleep(ctx, wait/2+rand.N(wait/2)) {
			return nil
		}
	}
}

// runOnce runs the engine until it exits. When ctx ends it sends SIGTERM, and after the grace
// period kills the process group.
func (p *supervisor) runOnce(ctx context.Context) error {
	cmd := exec.Command(p.argv[0], p.argv[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = p.env, p.out, p.errs
	cmd.WaitDelay = time.Second // children that keep the output open
	setProcessGroup(cmd)
	ended, err := startProcess(cmd)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	p.log.Info("engine started", "pid", cmd.Process.Pid, "command", strings.Join(p.argv, " "))
	defer killGroup(cmd) // leftover children would hold its port
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	terminateGroup(cmd)
	select {
	case err := <-ended:
		return err
	case <-time.After(p.grace):
		p.log.Warn("engine did not stop in time; killing it", "grace", p.grace)
		killGroup(cmd)
		return <-ended
	}
}

// startProcess starts cmd on a locked OS thread, because Linux sends the parent-death signal when
// the starting thread exits.
func startProcess(cmd *exec.Cmd) (ended <-chan error, err error) {
	started, end := make(chan error), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			end <- cmd.Wait()
		}
	}()
	return end, <-started
}

// freePort returns a loopback port that is currently unused.
func freePort() (netip.AddrPort, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("find a free port: %w", err)
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).AddrPort(), nil
}

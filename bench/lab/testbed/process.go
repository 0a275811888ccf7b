package testbed

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Child is a running program in a process group of its own. Close ends it.
type Child struct {
	PID     int
	log     string
	process *os.Process
	stop    context.CancelFunc
	exited  chan struct{}
}

// ChildSpec is how to start a child.
type ChildSpec struct {
	// Name names it in errors and names its log.
	Name string
	Args []string
	// Dir takes its log.
	Dir string
}

// stopTime is how long a child may take to end before it is killed.
const stopTime = 5 * time.Second

// StartChild starts a child. It is ended when ctx ends, at the latest.
func StartChild(ctx context.Context, spec ChildSpec) (*Child, error) {
	c := &Child{log: filepath.Join(spec.Dir, spec.Name+".log"), exited: make(chan struct{})}
	log, err := os.Create(c.log)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", spec.Name, err)
	}
	defer log.Close()
	ctx, c.stop = context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, spec.Args[0], spec.Args[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	// Pdeathsig ends the child if this program is killed. The runtime keeps the threads that start
	// children alive.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = stopTime
	if err := cmd.Start(); err != nil {
		c.stop()
		return nil, fmt.Errorf("start %s: %w", spec.Name, err)
	}
	c.PID, c.process = cmd.Process.Pid, cmd.Process
	go func() {
		defer close(c.exited)
		_ = cmd.Wait()
		// Children of its own that outlived it are in its group.
		_ = syscall.Kill(-c.PID, syscall.SIGKILL)
	}()
	return c, nil
}

// Close ends the child, stopped or not, and waits for it.
func (c *Child) Close() {
	_ = c.Signal(syscall.SIGCONT) // fails if it has ended already
	c.stop()
	<-c.exited
}

// Signal sends the child a signal, which its own children don't get.
func (c *Child) Signal(s os.Signal) error {
	if err := c.process.Signal(s); err != nil {
		return fmt.Errorf("signal process %d: %w", c.PID, err)
	}
	return nil
}

// Kill ends the child without a warning and waits for it.
func (c *Child) Kill() {
	_ = c.process.Kill() // fails where it has ended already
	c.Close()
}

// Log is the last part of what the child has printed.
func (c *Child) Log() string {
	const most = 2000
	text, err := os.ReadFile(c.log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-most):])
}

// Await calls ready every few milliseconds until it returns nil. It gives up
// when the child ends, the time is over or ctx ends; the error then holds the
// last one of ready and the child's log.
func (c *Child) Await(ctx context.Context, limit time.Duration, ready func() error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		err := ready()
		if err == nil {
			return nil
		}
		select {
		case <-c.exited:
			return errors.Join(errors.New("it has ended"), err, errors.New(c.Log()))
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err, errors.New(c.Log()))
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// Wait waits until the child has ended by itself, or ctx ends.
func (c *Child) Wait(ctx context.Context) error {
	select {
	case <-c.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of process %d: %w", c.PID, ctx.Err())
	}
}

// Ports are taken below the range from which the system takes the ports of outgoing
// connections, so that one is still free when a killed program wants its own back.
const (
	firstPort = 20_000
	pastPorts = 32_768
)

// FreePorts finds n ports of 127.0.0.1 on which nothing listens, neither TCP nor UDP. Another
// process may take one before it is used; a program that must be told its port can't do better.
func FreePorts(n int) ([]int, error) {
	var ports []int
	for tries := 0; len(ports) < n; tries++ {
		if tries > 100*n {
			return nil, errors.New("find a free port: none of many is free")
		}
		port := firstPort + rand.IntN(pastPorts-firstPort)
		release, err := holdPorts(port)
		if err != nil {
			continue
		}
		defer release() // all at the end, so that no port comes twice
		ports = append(ports, port)
	}
	return ports, nil
}

// holdPorts listens on a port until it is released.
func holdPorts(port int) (release func(), err error) {
	addr := "127.0.0.1:" + strconv.Itoa(port)
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("try a port: %w", err)
	}
	p, err := net.ListenPacket("udp", addr)
	if err != nil {
		l.Close()
		return nil, fmt.Errorf("try a port: %w", err)
	}
	return func() { p.Close(); l.Close() }, nil
}

// BaseMemory is the resident memory that kvca may take beyond the bound of its block map.
const BaseMemory = 64 << 20

// Usage is what a process and its descendants use.
type Usage struct {
	// CPU is user and system time since they started. Children that have ended
	// are not in it.
	CPU time.Duration
	// RSS is resident memory now, HighWater the most there was, in bytes.
	RSS, HighWater int64
}

// UsageOf sums over a child's process group, which has the child's id.
func UsageOf(pid int) (sum Usage, err error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return sum, fmt.Errorf("list processes: %w", err)
	}
	for _, p := range all {
		// Reading fails for a process that has ended meanwhile.
		stat, err := p.Stat()
		if err != nil || stat.PGRP != pid {
			continue
		}
		sum.CPU += time.Duration(stat.CPUTime() * float64(time.Second))
		if status, err := p.NewStatus(); err == nil {
			sum.RSS += int64(status.VmRSS)
			sum.HighWater += int64(status.VmHWM)
		}
	}
	if sum.RSS == 0 {
		return sum, fmt.Errorf("process %d has ended", pid)
	}
	return sum, nil
}

// CPUOf returns the CPU time of one process. It is exact, where UsageOf counts in steps of 10 ms.
func CPUOf(pid int) (time.Duration, error) {
	const schedulerClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil { // the id that clock_getcpuclockid returns
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

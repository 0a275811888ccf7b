package testbed

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestUsageOfThisProcess(t *testing.T) {
	u, err := UsageOf(syscall.Getpgrp())
	if err != nil || u.RSS == 0 || u.HighWater < u.RSS {
		t.Errorf("usage %+v, %v", u, err)
	}
	if _, err := UsageOf(1 << 30); err == nil {
		t.Error("a process that can't exist has a usage")
	}
}

func TestChildAndItsChildrenEnd(t *testing.T) {
	c, err := StartChild(t.Context(), ChildSpec{Name: "sh", Dir: t.TempDir(), Args: []string{"sh", "-c", "sleep 100 & echo up; wait"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Await(t.Context(), 5*time.Second, func() error {
		if !strings.Contains(c.Log(), "up") {
			return errors.New("not up")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := UsageOf(c.PID); err != nil {
		t.Fatal(err)
	}
	c.Close()
	for range 100 {
		if _, err := UsageOf(c.PID); err != nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Error("the child's child outlived it")
}

func TestStoppedChildIsKilled(t *testing.T) {
	c, err := StartChild(t.Context(), ChildSpec{Name: "sh", Dir: t.TempDir(), Args: []string{"sleep", "100"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Signal(syscall.SIGSTOP); err != nil {
		t.Error(err)
	}
	c.Kill()
	if err := c.Signal(syscall.SIGCONT); err == nil {
		t.Error("a process that has ended was signalled")
	}
}

func TestFreePortsAreFreeAndDiffer(t *testing.T) {
	ports, err := FreePorts(20)
	if err != nil || len(ports) != 20 {
		t.Fatal(ports, err)
	}
	seen := map[int]bool{}
	for _, p := range ports {
		if seen[p] || p >= pastPorts {
			t.Errorf("port %d of %v", p, ports)
		}
		seen[p] = true
	}
	for _, p := range ports[:2] {
		release, err := holdPorts(p)
		if err != nil {
			t.Error(err)
			continue
		}
		release()
	}
}

func TestAwaitTellsWhyAChildEnded(t *testing.T) {
	c, err := StartChild(t.Context(), ChildSpec{Name: "sh", Dir: t.TempDir(), Args: []string{"sh", "-c", "echo no such option; exit 2"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	err = c.Await(t.Context(), 5*time.Second, func() error { return errors.New("refused") })
	if err == nil || !strings.Contains(err.Error(), "no such option") {
		t.Errorf("error %v", err)
	}
}

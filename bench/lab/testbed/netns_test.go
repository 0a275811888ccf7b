package testbed

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestPartitionCutsBetweenPartsOnly(t *testing.T) {
	w := newWire(4, NetFaults{})
	w.Isolate(2)
	for _, c := range []struct {
		from, to int
		passes   bool
	}{{0, 1, true}, {0, 2, false}, {2, 1, false}, {1, 3, true}} {
		if w.passes(c.from, c.to) != c.passes {
			t.Errorf("from %d to %d, want %v", c.from, c.to, c.passes)
		}
	}
	w.Heal()
	if !w.passes(0, 2) {
		t.Error("a healed wire is cut")
	}
}

func TestLossIsOfTheShareAskedFor(t *testing.T) {
	w := newWire(2, NetFaults{Loss: 0.25})
	n := 0
	for range 20_000 {
		if !w.passes(0, 1) {
			n++
		}
	}
	if n < 4500 || n > 5500 {
		t.Errorf("%d of 20000 lost", n)
	}
}

func TestForeignPacketsAreNotCarried(t *testing.T) {
	w := newWire(1, NetFaults{})
	for _, data := range [][]byte{nil, make([]byte, 40), append([]byte{0x60}, make([]byte, 39)...), append([]byte{0x45}, make([]byte, 10)...)} {
		if to, ok := w.destination(data); ok {
			t.Errorf("%x is for %d", data, to)
		}
	}
}

// newLab makes a lab, or skips the test on a machine that can't have one.
func newLab(t *testing.T, nodes int, f NetFaults) *Lab {
	t.Helper()
	longtest.SkipIfShort(t)
	l, err := NewLab(t.Context(), nodes, f)
	if errors.Is(err, ErrNoNamespaces) {
		t.Skipf("needs root, iproute2 and /dev/net/tun: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestNamespacesReachEachOtherOverTheWire(t *testing.T) {
	l := newLab(t, 2, NetFaults{Delay: time.Millisecond})
	defer func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}()
	exchange := func() error { return l.exchange(t) }
	if err := exchange(); err != nil {
		t.Fatal(err)
	}
	l.Isolate(1)
	if exchange() == nil {
		t.Error("parts reach each other")
	}
	l.Heal()
	if err := exchange(); err != nil {
		t.Error(err)
	}
}

// exchange connects from the first namespace to the second, in which nothing
// listens: a refusal has come all the way back.
func (l *Lab) exchange(t *testing.T) error {
	script := "exec 3<>/dev/tcp/" + l.Peers(1) + "/9"
	args := append(l.Enter(0), "timeout", "1", "bash", "-c", script)
	text, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
	if strings.Contains(string(text), "refused") {
		return nil
	}
	return errors.Join(errors.New(string(text)), err)
}

// A namespace outlives its name while anything refers to it, such as a connection that is closing.
func TestClosedLabLeavesNoInterface(t *testing.T) {
	l := newLab(t, 1, NetFaults{})
	host, err := net.InterfaceByName(interfaceName(0))
	if err != nil {
		t.Error(err)
	}
	reference, err := os.Open("/run/netns/" + namespaceName(0))
	if err := errors.Join(err, l.Close()); err != nil || t.Failed() {
		t.Fatal(err)
	}
	defer reference.Close()
	// Another process may have made its lab by now, with the same name but another index.
	if _, err := net.InterfaceByIndex(host.Index); err == nil {
		t.Errorf("interface %s is left", host.Name)
	}
}

func TestLabStartsAfterAKilledOne(t *testing.T) {
	killed := newLab(t, 3, NetFaults{})
	// The end of a process closes its files, but leaves its namespaces and their interfaces.
	killed.wire.close()
	killed.lock.Close()

	l, err := NewLab(t.Context(), 2, NetFaults{})
	if err != nil {
		t.Fatal(err)
	}
	if err := l.exchange(t); err != nil {
		t.Error(err)
	}
	if _, err := net.InterfaceByName(interfaceName(2)); err == nil {
		t.Error("the killed lab's third interface is left")
	}
	if _, err := os.Stat("/run/netns/" + namespaceName(2)); err == nil {
		t.Error("the killed lab's third namespace is left")
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
}

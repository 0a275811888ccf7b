package testbed

import (
	"bytes"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxPacket is more than the devices' MTU.
	maxPacket = 2048
	// maxQueue bounds the packets that are under way to one node.
	maxQueue = 4096
)

// NetFaults are what the wire does to packets, each way.
type NetFaults struct {
	Delay time.Duration
	// Loss is the share of packets that are lost.
	Loss float64
}

// wire carries packets between the ends of a lab.
type wire struct {
	faults NetFaults
	ends   []*os.File
	queues []chan packet
	// isolated is the end that is cut off from the others; nil while the wire is whole.
	isolated atomic.Pointer[int]
	running  sync.WaitGroup
	closed   chan struct{}
}

// packet is one that is under way.
type packet struct {
	due  time.Time
	data []byte
}

func newWire(nodes int, f NetFaults) *wire {
	w := &wire{faults: f, closed: make(chan struct{})}
	for range nodes {
		w.queues = append(w.queues, make(chan packet, maxQueue))
	}
	return w
}

func (w *wire) run() {
	for i, end := range w.ends {
		w.running.Go(func() { w.collect(i, end) })
		w.running.Go(func() { w.deliver(w.queues[i], end) })
	}
}

// close ends the goroutines and the devices.
func (w *wire) close() {
	close(w.closed)
	for _, end := range w.ends {
		end.Close()
	}
	w.running.Wait()
}

// Isolate cuts a node off from all others.
func (w *wire) Isolate(node int) { w.isolated.Store(&node) }

// Heal makes the wire whole.
func (w *wire) Heal() { w.isolated.Store(nil) }

// collect reads what a node sends until its end is closed.
func (w *wire) collect(from int, end *os.File) {
	buf := make([]byte, maxPacket)
	for {
		n, err := end.Read(buf)
		if err != nil {
			return
		}
		if to, ok := w.destination(buf[:n]); ok && w.passes(from, to) {
			w.send(to, buf[:n])
		}
	}
}

// destination reads which end an IPv4 packet is for.
func (w *wire) destination(data []byte) (to int, ok bool) {
	if len(data) < 20 || data[0]>>4 != 4 {
		return 0, false
	}
	to = int(data[19]) - 1
	return to, to >= 0 && to < len(w.ends)
}

// passes decides on one packet.
func (w *wire) passes(from, to int) bool {
	if n := w.isolated.Load(); n != nil && (from == *n || to == *n) {
		return false
	}
	return rand.Float64() >= w.faults.Loss
}

// send queues a packet, or drops it if the queue is full.
func (w *wire) send(to int, data []byte) {
	select {
	case w.queues[to] <- packet{due: time.Now().Add(w.faults.Delay), data: bytes.Clone(data)}:
	default:
	}
}

// deliver writes packets to a node when they are due. The delay is the same for
// all, so they stay in order.
func (w *wire) deliver(queue chan packet, end *os.File) {
	for {
		select {
		case <-w.closed:
			return
		case p := <-queue:
			if early := time.Until(p.due); early > 0 {
				time.Sleep(early)
			}
			_, _ = end.Write(p.data) // a failed write is one more lost packet
		}
	}
}

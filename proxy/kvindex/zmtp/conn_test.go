package zmtp

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestReplayGoesOverADealer(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		l := w.listen()
		go func() {
			router, err := Accept(t.Context(), accept(t, l), Config{}, "ROUTER")
			if err != nil {
				t.Errorf("accept a DEALER: %v", err)
				return
			}
			request, err := router.Receive()
			if err != nil || len(request) != 2 || len(request[0]) != 0 {
				t.Errorf("request %q, %v: want the empty frame and the start", request, err)
			}
			if err := router.Send(nil, []byte("topic"), request[1], []byte("payload")); err != nil {
				t.Error(err)
			}
		}()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		d, err := Dial(ctx, w.config(), "DEALER")
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		if err := d.Send(nil, []byte("8 bytes.")); err != nil {
			t.Fatal(err)
		}
		reply, err := d.Receive()
		if err != nil || len(reply) != 4 || string(reply[2]) != "8 bytes." {
			t.Fatalf("reply %q, %v: want four frames with the start", reply, err)
		}
		start := time.Now()
		if _, err := d.Receive(); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) > time.Minute {
			t.Errorf("waited %v for %v: want the context's deadline", time.Since(start), err)
		}
	})
}

func TestCloseEndsAReceive(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.serve("ROUTER")
		d, err := Dial(t.Context(), w.config(), "DEALER")
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(time.Second, func() { d.Close() })
		start := time.Now()
		if _, err := d.Receive(); err == nil || time.Since(start) != time.Second {
			t.Errorf("receive ended with %v after %v: want an error at the close", err, time.Since(start))
		}
	})
}

// Since 4.3.3, libzmq subscribes with a command if the publisher speaks ZMTP 3.1.
func TestPublisherTakesSubscriptionsOfBothForms(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		l := w.listen()
		go func() {
			nc, err := w.us.Dial(t.Context(), "engine:5557")
			if err != nil {
				t.Error(err)
				return
			}
			stream := append(raw("SUB"), 0, 2, 1, 'a')
			stream = appendCommand(stream, "SUBSCRIBE", []byte("b"))
			stream = appendCommand(stream, "CANCEL", []byte("b"))
			if _, err := nc.Write(stream); err != nil {
				t.Error(err)
			}
		}()
		p, err := Accept(t.Context(), accept(t, l), Config{}, "PUB")
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"\x01a", "\x01b", "\x00b"} {
			frames, err := p.Receive()
			if err != nil || len(frames) != 1 || string(frames[0]) != want {
				t.Errorf("received %q, %v: want %q", frames, err, want)
			}
		}
	})
}

func TestMisuseIsReportedWithoutAConnection(t *testing.T) {
	if _, err := Dial(t.Context(), Config{Endpoint: "tcp://engine:1"}, "PAIR"); err == nil {
		t.Error("a PAIR was made: want that its type can't be")
	}
	if _, err := Dial(t.Context(), Config{Endpoint: "tcp://engine:1", Bind: true}, "DEALER"); err == nil {
		t.Error("Dial bound: want that it only connects")
	}
	bubble(t, func(t *testing.T, w *world) {
		w.serve("ROUTER")
		d, err := Dial(t.Context(), w.config(), "DEALER")
		if err != nil {
			t.Fatal(err)
		}
		if d.Send() == nil || d.Send(make([][]byte, maxParts+1)...) == nil {
			t.Error("messages of no frame, or of 9, were sent: want errors")
		}
	})
}

// connected starts a SUB socket, and returns the engine's raw end of its connection.
func connected(t *testing.T, w *world, c Config, r *recorder) net.Conn {
	t.Helper()
	l := w.listen()
	subscribe(t, c, r)
	nc := accept(t, l)
	if _, err := nc.Write(raw("PUB")); err != nil {
		t.Fatal(err)
	}
	swallow(t, nc)
	r.wait(t, 0)
	return nc
}

func expect(t *testing.T, nc net.Conn, want []byte) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(nc, got); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("read %q, %v: want %q", got, err, want)
	}
}

func TestPingIsAnsweredAlsoWithinAMessage(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		r := newRecorder()
		nc := connected(t, w, w.config(), r)
		stream := append([]byte{flagMore, 1, 'a'}, appendCommand(nil, "PING", []byte("\x00\x09context"))...)
		stream = append(stream, appendCommand(nil, "UNKNOWN", []byte("?"))...)
		stream = append(stream, 0, 1, 'b')
		if _, err := nc.Write(stream); err != nil {
			t.Fatal(err)
		}
		expect(t, nc, appendCommand(nil, "PONG", []byte("context")))
		if got := r.wait(t, 1); got != `["a" "b"]` {
			t.Errorf("event %s: want the message that the commands stood in", got)
		}
	})
}

func TestPingsComeEveryIntervalAlsoWhileMessagesDo(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		r, c := newRecorder(), w.config()
		c.Heartbeat = time.Second
		nc := connected(t, w, c, r)
		var stream sync.WaitGroup
		stream.Go(func() {
			for {
				if _, err := nc.Write([]byte{0, 1, 'x'}); err != nil {
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
		start := time.Now()
		for range 10 {
			expect(t, nc, appendCommand(nil, "PING", []byte{0, 30})) // three intervals in tenths of a second
		}
		if took := time.Since(start); took < 9*time.Second || took > 12*time.Second {
			t.Errorf("10 PINGs took %v: want about 10 s", took)
		}
		nc.Close()
		stream.Wait()
	})
}

func TestSilentPeers(t *testing.T) {
	cases := map[string]struct {
		sends []byte
		lost  bool
	}{
		"one that has answered is dropped":        {appendCommand(nil, "PONG", nil), true},
		"one that stops in a message is dropped":  {[]byte{flagMore, 1, 'x', 0}, true},
		"one that never answered is not":          {nil, false},
		"one that never answered, after messages": {[]byte{0, 1, 'x'}, false},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				r := newRecorder()
				nc := connected(t, w, w.config(), r)
				go func() { _, _ = io.Copy(io.Discard, nc) }()
				if _, err := nc.Write(c.sends); err != nil {
					t.Fatal(err)
				}
				time.Sleep(maxMissed*defaultHeartbeat + time.Second)
				lost := slices.Contains(r.list(), "disconnected: peer was silent for 15s")
				if lost != c.lost {
					t.Errorf("events %q: want lost %v", r.list(), c.lost)
				}
			})
		})
	}
}

// A slow handler blocks our reads, which must not count as silence from the peer.
func TestSlowHandlerDoesNotMakeThePeerSilent(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		r := newRecorder()
		r.pause = time.Minute
		nc := connected(t, w, w.config(), r)
		stream := appendCommand(nil, "PONG", nil)
		if _, err := nc.Write(append(stream, 0, 1, 'a')); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if _, err := nc.Write([]byte{0, 1, 'b'}); err != nil {
			t.Fatal(err)
		}
		if got := r.wait(t, 2); got != `["b"]` {
			t.Errorf("event %q: want the message that came meanwhile", got)
		}
	})
}

func TestPeerThatDoesNotReadIsDropped(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		l := w.listen()
		c := w.config()
		c.Heartbeat = -1
		go func() {
			nc := accept(t, l)
			_, _ = nc.Write(raw("ROUTER"))
		}()
		d, err := Dial(t.Context(), c, "DEALER")
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		err = d.Send(make([]byte, 1<<20))
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) > writeTimeout {
			t.Errorf("send ended with %v after %v: want the deadline of %v", err, time.Since(start), writeTimeout)
		}
		if err := d.Send([]byte("x")); err == nil || !strings.Contains(err.Error(), "closed") {
			t.Errorf("send after a failed one: %v: want that the connection is closed", err)
		}
	})
}

// Package panics keeps a panic within the request that caused it. A panic on a goroutine without a
// recover ends the process, so the goroutines that a request starts belong to a Group.
package panics

import (
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// Panic is a panic that was caught.
type Panic struct {
	Value any
	// Stack is the stack of the goroutine where it began.
	Stack []byte
}

// Error is the panic's value as text.
func (p *Panic) Error() string { return fmt.Sprint(p.Value) }

// Catch calls f, and returns its panic, or nil if there was none.
func Catch(f func()) (caught *Panic) {
	defer func() {
		switch value := recover().(type) {
		case nil:
		case *Panic:
			caught = value
		default:
			caught = &Panic{Value: value, Stack: debug.Stack()}
		}
	}()
	f()
	return nil
}

// Returns calls f, and reports whether it has returned without a panic.
func Returns(f func()) bool { return Catch(f) == nil }

// Group is a sync.WaitGroup that hands its goroutines' panics to the one that waits. The zero value is
// ready for use.
type Group struct {
	running sync.WaitGroup
	first   atomic.Pointer[Panic]
}

// Go calls f on a new goroutine.
func (g *Group) Go(f func()) {
	g.running.Go(func() { g.first.CompareAndSwap(nil, Catch(f)) })
}

// Wait waits for all goroutines. If any has panicked, it panics with the first *Panic, once.
func (g *Group) Wait() {
	g.running.Wait()
	if caught := g.first.Swap(nil); caught != nil {
		panic(caught)
	}
}

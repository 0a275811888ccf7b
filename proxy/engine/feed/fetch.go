package feed

import (
	"bytes"
	"context"
	"fmt"

	"kvca/proxy/engine/zmtp"
)

// fetcher asks for replays, one at a time. It belongs to the worker; its goroutine
// ends with the replay.
type fetcher struct {
	ctx    context.Context
	config *Config
	inbox  *inbox
	cancel context.CancelFunc // of the newest
	done   chan struct{}      // closed when it has ended, and all before it
}

// start begins a replay. Its batches and its end go to the inbox under id.
func (f *fetcher) start(id, from uint64) {
	f.abort()
	ctx, cancel := context.WithCancel(f.ctx)
	before, done := f.done, make(chan struct{})
	f.cancel, f.done = cancel, done
	go func() {
		defer close(done)
		defer cancel()
		if before != nil {
			<-before
		}
		if err := f.fetch(ctx, id, from); err != nil {
			f.inbox.put(item{kind: replayFailed, id: id, err: err})
			return
		}
		f.inbox.put(item{kind: replayEnd, id: id})
	}()
}

func (f *fetcher) abort() {
	if f.cancel != nil {
		f.cancel()
	}
}

// close ends the replay and waits for it.
func (f *fetcher) close() {
	f.abort()
	if f.done != nil {
		<-f.done
	}
}

// fetch returns nil once the end marker has arrived. The machine detects a stall and cancels ctx.
func (f *fetcher) fetch(ctx context.Context, id, from uint64) error {
	conn, err := zmtp.Dial(ctx, zmtp.Config{Endpoint: f.config.Replay, Dial: f.config.Dial, Logger: f.config.Logger}, "DEALER")
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.Send(replayRequest(from)...); err != nil {
		return fmt.Errorf("ask %s for a replay: %w", f.config.Replay, err)
	}
	for {
		frames, err := conn.Receive()
		if err != nil {
			return fmt.Errorf("replay from %s: %w", f.config.Replay, err)
		}
		seq, payload, end, err := parseReply(frames)
		if end || err != nil {
			return err
		}
		i := item{kind: replayBatch, id: id, batch: newBatch(seq, bytes.Clone(payload))}
		if err := f.inbox.putReplay(ctx, i); err != nil {
			return err
		}
	}
}

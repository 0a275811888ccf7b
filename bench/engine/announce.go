package engine

import (
	"time"

	"kvca/bench/publish"
	"kvca/proxy/engine/kvevent"
)

// Events says how a server announces what its cache holds: what --kv-events-config says to vLLM's.
type Events struct {
	// Endpoint is where batches are published. One with a * for the host, as tcp://*:5557, is bound; any other is connected to, by
	// vLLM's rule, unless Bind says otherwise. Port 0 takes a free one; see Server.EventSockets. Empty: no events.
	Endpoint string
	// Bind binds Endpoint whatever it looks like: tcp://127.0.0.1:0 keeps a test to itself, which * would not.
	Bind bool
	// Replay is where batches can be asked for again; it is always bound. Empty: nowhere, so what a subscriber misses is lost.
	Replay string
	// Rank is the data-parallel rank of the server's first engine; further ones count on from it.
	Rank int
}

func (e Events) on() bool { return e.Endpoint != "" }

// origin is what the server knows of a request and the engine does not: what its blocks are made of.
type origin struct {
	ids           tokens // of prompt and answer
	salt, adapter string
}

// announcer turns changes of the cache into batches. It is called with the engine at rest.
type announcer struct {
	rank    int
	unit    int
	form    publish.Form
	send    func(payload []byte) // nil until the sockets are open
	batches uint64
	// Scratch space of tell.
	events []publish.Event
	buf    []byte
}

// tell publishes the changes of a step.
func (a *announcer) tell(_ time.Duration, changes []Change) {
	if a.send == nil {
		return
	}
	a.events = a.events[:0]
	for _, c := range changes {
		a.add(c)
	}
	b := publish.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Rank: a.rank, HasRank: true, Events: a.events}
	a.batches++
	a.buf = publish.AppendBatch(a.buf[:0], a.form, &b)
	a.send(a.buf) // keeps none of it
	clear(a.events)
}

// What an engine with one kind of attention calls its memory and its only group.
const (
	medium   = "GPU"
	specKind = "full_attention"
)

// add writes a change as the events that an engine makes of it: one a run, one a removed block.
func (a *announcer) add(c Change) {
	switch c.Kind {
	case Stored:
		o := c.Ref.(*origin)
		a.events = append(a.events, publish.Event{
			Kind: kvevent.Stored, Hashes: c.Hashes, Parent: c.Parent, HasParent: c.HasParent, BlockSize: a.unit, Medium: medium,
			SpecKind: specKind, Tokens: o.ids[c.First*a.unit : (c.First+len(c.Hashes))*a.unit], LoRA: o.adapter, Salt: o.salt,
		})
	case Removed:
		for i := range c.Hashes {
			a.events = append(a.events, publish.Event{Kind: kvevent.Removed, Hashes: c.Hashes[i : i+1], Medium: medium})
		}
	case OffloadStored: // a placeholder: no tokens, size or parent
		a.events = append(a.events, publish.Event{Kind: kvevent.Stored, Hashes: c.Hashes, Medium: "CPU"})
	case OffloadRemoved:
		a.events = append(a.events, publish.Event{Kind: kvevent.Removed, Hashes: c.Hashes, Medium: "CPU"})
	case Cleared:
		a.events = append(a.events, publish.Event{Kind: kvevent.Cleared})
	}
}

package feed

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"time"

	"kvca/state/kvindex"
)

// Sink takes what a source holds. One goroutine calls it.
type Sink interface {
	Store(*kvindex.Stored) error
	Remove(hashes []uint64, t kvindex.Tier) (unknown int)
	Reset()
	SetLive(bool)
}

// CheckpointSink is a Sink that also takes the blocks with which a hit can end, as
// kvindex.Source.SetCheckpoint does. For any other Sink, a model's further cache groups are ignored.
type CheckpointSink interface {
	SetCheckpoint(hash uint64, on bool)
}

// Config configures a Feed.
type Config struct {
	// Endpoint is the engine's event socket, tcp://host:port or ipc:///path.
	Endpoint string

	// Bind says that the engine connects and we listen at Endpoint. vLLM connects
	// where its own endpoint has neither * nor ::.
	Bind bool

	// Replay is the engine's replay socket, which it always binds. Default: none. Without it, a
	// lost batch or a gateway that starts after the engine leaves blocks unknown until the engine
	// stores them again.
	Replay string

	// Topic is the prefix of the topics to listen to. Default: all.
	Topic string

	// Rank is the data-parallel rank, for the log.
	Rank int

	// Sink takes what the engine holds.
	Sink Sink

	// DownAfter is how long the event socket may be down before the source is reset. Default 5 s.
	// If it is too short, a brief disconnect loses all blocks; if too long, a dead engine's blocks
	// attract requests.
	DownAfter time.Duration

	// SilentAfter is how long requests may flow (Expect) without an event before
	// Status.Silent says so. Default 30 s.
	SilentAfter time.Duration

	// MaxQueue bounds the bytes of live batches that wait for the worker, and
	// those of a replay. Default 16 MiB each. Beyond, live batches are dropped and
	// asked for again.
	MaxQueue int

	// MaxPending bounds the bytes of live batches that wait for a replay. Default
	// 16 MiB. Beyond, they are dropped and asked for again.
	MaxPending int

	// Dial connects to the engine's sockets. Default zmtp.Connect.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Logger gets one line for each reset and each new problem. Default: none.
	Logger *slog.Logger

	stallAfter time.Duration // of a replay without progress; tests shorten it
}

const defaultMaxBytes = 16 << 20

func (c *Config) setDefaults() {
	c.DownAfter = cmp.Or(c.DownAfter, downAfter)
	c.SilentAfter = cmp.Or(c.SilentAfter, silentAfter)
	c.stallAfter = cmp.Or(c.stallAfter, stallAfter)
	c.MaxQueue = cmp.Or(c.MaxQueue, defaultMaxBytes)
	c.MaxPending = cmp.Or(c.MaxPending, defaultMaxBytes)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
}
